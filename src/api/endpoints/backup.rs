//! The endpoints for backups.

use crate::api::endpoints::parameters::parameter;
use crate::api::types::{BackupReport, BackupState};
use crate::model::endpoint::{Access, Download, Parameter, endpoints};

const BLOB: Parameter = parameter(
    "Blob digest",
    "sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a",
);

endpoints! {
    GetBackupState: GET "/api/v1/backup" {
        summary: "List the blob stores that a backup location must not overlap",
        access: Access::GlobalAdmin("backup"),
        response: BackupState,
    }
    RecordBackup: PUT "/api/v1/backup" {
        summary: "Record a successful backup for the status and metrics",
        access: Access::GlobalAdmin("backup"),
        body: BackupReport,
        response: BackupState,
        errors: [409],
    }
    DownloadSnapshot: GET "/api/v1/backup/metadata" {
        summary: "Download a metadata snapshot, including secrets and keys; may take minutes to \
            start",
        access: Access::GlobalAdmin("backup"),
        response: Download,
        errors: [503],
    }
    DownloadBlob: GET "/api/v1/backup/blobs/{digest}" {
        summary: "Download a referenced blob from any region that stores it",
        access: Access::GlobalAdmin("backup"),
        path: { digest: BLOB },
        response: Download,
        errors: [404, 409, 503],
    }
}
