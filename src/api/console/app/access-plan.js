// Shows the server's account of what a change of access would do.
