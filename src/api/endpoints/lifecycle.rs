//! The endpoints for deletions, the recycle bin, holds, retention and usage.
