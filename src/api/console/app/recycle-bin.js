// Lists the recycle bin.
