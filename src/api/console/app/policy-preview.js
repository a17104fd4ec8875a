// The preview of a policy change, as the server's dry run reports it.
