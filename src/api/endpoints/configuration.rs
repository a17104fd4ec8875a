//! The endpoints for the declarative configuration, policies, keyless signers and stored secrets.

use crate::api::endpoints::parameters::{parameter, prefix};
use crate::api::types::{
    Changed, ConfigurationPlan, ConfigurationRequest, Dump, DumpQuery, Policies, PolicyAt,
    PolicyChange, PolicyKeysQuery, PolicyPreviewQuery, PolicyValues, Secrets, SignerChange,
    SignerList, WithEffects,
};
use crate::model::endpoint::{Access, Parameter, endpoints};

const PREFIX: Parameter = prefix("team");
const SIGNER: Parameter = parameter("Signer name", "release");

// The audit actions that the handlers also record.
pub(crate) const DUMP_ACTION: &str = "configuration-show";
pub(crate) const PLAN_ACTION: &str = "configuration-plan";
pub(crate) const APPLY_ACTION: &str = "configuration-apply";
pub(crate) const ENCRYPT_ACTION: &str = "secrets-encrypt";

endpoints! {
    GetConfiguration: GET "/api/v1/configuration" {
        summary: "Get the configuration, with placeholders for secrets",
        access: Access::GlobalAdmin(DUMP_ACTION),
        query: DumpQuery,
        response: Dump,
    }
    PlanConfiguration: POST "/api/v1/configuration/plan" {
        summary: "Validate a configuration and list the changes that it would make",
        access: Access::GlobalAdmin(PLAN_ACTION),
        body: ConfigurationRequest,
        response: ConfigurationPlan,
        errors: [409],
    }
    ApplyConfiguration: POST "/api/v1/configuration" {
        summary: "Apply a configuration in one transaction",
        access: Access::GlobalAdmin(APPLY_ACTION),
        body: ConfigurationRequest,
        response: ConfigurationPlan,
        errors: [409],
    }

    ListPolicies: GET "/api/v1/policies" {
        summary: "List the policies set on each prefix",
        access: Access::Authenticated,
        response: Policies,
    }
    GetPolicy: GET "/api/v1/policies/{*prefix}" {
        summary: "Get the effective policy of a prefix or repository",
        access: Access::PrefixAdmin("policy-show"),
        path: { prefix: PREFIX },
        query: PolicyPreviewQuery,
        response: PolicyAt,
    }
    SetPolicy: PUT "/api/v1/policies/{*prefix}" {
        summary: "Set policy keys on a prefix",
        access: Access::PrefixAdmin("policy-set"),
        path: { prefix: PREFIX },
        body: PolicyValues,
        response: PolicyChange,
    }
    UnsetPolicy: DELETE "/api/v1/policies/{*prefix}" {
        summary: "Unset policy keys on a prefix",
        access: Access::PrefixAdmin("policy-unset"),
        path: { prefix: PREFIX },
        query: PolicyKeysQuery,
        response: PolicyChange,
    }

    ListSigners: GET "/api/v1/signers" {
        summary: "List keyless signers",
        access: Access::Authenticated,
        response: SignerList,
    }
    PutSigner: PUT "/api/v1/signers/{name}" {
        summary: "Add or update a keyless signer",
        access: Access::GlobalAdmin("signer-set"),
        path: { name: SIGNER },
        body: SignerChange,
        response: WithEffects<SignerList>,
        errors: [409],
    }
    DeleteSigner: DELETE "/api/v1/signers/{name}" {
        summary: "Remove a keyless signer",
        access: Access::GlobalAdmin("signer-remove"),
        path: { name: SIGNER },
        response: WithEffects<Changed>,
        errors: [404],
    }

    GetSecrets: GET "/api/v1/secrets" {
        summary: "Get the keys that the stored secrets need, and those that each node has",
        access: Access::GlobalAdmin("secrets-status"),
        response: Secrets,
    }
    EncryptSecrets: POST "/api/v1/secrets/encrypt" {
        summary: "Encrypt the stored secrets with the first key; repeat until `is_finished` is true",
        access: Access::GlobalAdmin(ENCRYPT_ACTION),
        response: WithEffects<Secrets>,
        errors: [409],
    }
}
