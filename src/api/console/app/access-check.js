// Shows the server's list of the accounts that have a permission on a repository.
