# A single region for evaluation. Connect with: kubectl port-forward svc/registry-roadstead 5000
image: {repository: images.example.com/roadstead}
# kubectl create secret generic roadstead --from-literal=secrets-key="$(openssl rand -base64 32)"
cluster: {region: eu-west, bootstrap: true, keyFileSecret: roadstead}
# Remove this line when you add a file from ways-in/.
registry: {allowPlainHttp: true}
