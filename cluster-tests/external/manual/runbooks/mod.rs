//! Runs every runbook in `docs/operate` on every storage layout.
//!
//! Each cell starts three regions, follows the documented commands for r2, and ends with
//! `Site::verify`. `.ci/run --full` runs the cells that are not ignored, and
//! `just long runbooks` runs all.

mod procedures;
mod site;
mod standbys;

macro_rules! table {
    ($($runbook:ident { $($(#[$skip:meta])? $name:ident: $layout:ident),* })*) => {$(
        mod $runbook {
            use super::procedures;
            use super::site::Layout;
            $(
                #[tokio::test(flavor = "multi_thread")]
                $(#[$skip])?
                async fn $name() {
                    let mut site = procedures::$runbook(Layout::$layout).await;
                    site.verify().await;
                }
            )*
        }
    )*};
}

table! {
    drain   { #[ignore] disk: Disk, #[ignore] bucket: Bucket,           standbys: Standbys }
    remove  { #[ignore] disk: Disk, #[ignore] bucket: Bucket,           standbys: Standbys }
    replace { #[ignore] disk: Disk, #[ignore] bucket: Bucket, #[ignore] standbys: Standbys }
    adopt   { #[ignore] disk: Disk, #[ignore] bucket: Bucket,           standbys: Standbys }
    recover { #[ignore] disk: Disk, #[ignore] bucket: Bucket,           standbys: Standbys }
    restore { #[ignore] disk: Disk, #[ignore] bucket: Bucket,           standbys: Standbys }
    upgrade { #[ignore] disk: Disk, #[ignore] bucket: Bucket, #[ignore] standbys: Standbys }
}
