//! Tags that belong to an image by their names: how signatures and the like are kept where there is no referrers API.

use super::digest::Digest;

/// Of the index that lists what refers to `subject`: the spec's *referrers tag schema*.
pub fn referrers_tag(subject: &Digest) -> String {
    let hex = subject.hex();
    format!("{}-{}", subject.algorithm().as_str(), &hex[..64])
}

/// Of cosign's signatures.
pub fn signature_tag(subject: &Digest) -> String {
    format!("{}.sig", referrers_tag(subject))
}

/// Those two, and cosign's for attestations and lists of contents.
pub fn attached_tags(subject: &Digest) -> [String; 4] {
    ["", ".sig", ".att", ".sbom"].map(|end| format!("{}{end}", referrers_tag(subject)))
}

/// None: it is a tag like any other.
pub fn subject_of_tag(tag: &str) -> Option<Digest> {
    let (algorithm, rest) = tag.split_once('-')?;
    let hex = rest.split('.').next()?;
    format!("{algorithm}:{hex}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oci::digest::Algorithm;
    use crate::oci::name::Tag;

    #[test]
    fn an_attached_tag_names_its_image() {
        let digest = Digest::of(Algorithm::Sha256, b"");
        assert_eq!(
            signature_tag(&digest),
            format!("sha256-{}.sig", digest.hex())
        );
        for tag in attached_tags(&digest) {
            assert_eq!(subject_of_tag(&tag), Some(digest.clone()));
        }
        assert_eq!(subject_of_tag("v1-2"), None);
    }

    #[test]
    fn a_long_digest_is_cut_to_fit_a_tag() {
        for tag in attached_tags(&Digest::of(Algorithm::Sha512, b"")) {
            assert!(tag.parse::<Tag>().is_ok(), "{tag}");
        }
    }
}
