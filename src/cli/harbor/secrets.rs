//! Parses the password and robot secret hashes exported from Harbor's database, which Harbor's API
//! does not expose.

use std::collections::BTreeMap;

use crate::auth::pbkdf2_hash;

/// The PBKDF2 iteration count of Harbor's `sha1` and `sha256` password versions.
const PBKDF2_ROUNDS: u32 = 4096;

/// Parses the `name,hash,salt,version` output of `psql --csv`.
///
/// Returns each name's hash in the format that accounts store. Skips rows with other versions.
pub fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut lines = text.lines();
    let fields = |line: &str| {
        let fields = line
            .split(',')
            .map(|field| field.trim().trim_matches('"').to_owned());
        fields.collect::<Vec<String>>()
    };
    let header = lines.next().map(fields).unwrap_or_default();
    if header != ["name", "hash", "salt", "version"] {
        return Err("the first line must be the header name,hash,salt,version".to_owned());
    }
    let mut hashes = BTreeMap::new();
    for (number, line) in lines
        .enumerate()
        .filter(|(_, line)| !line.trim().is_empty())
    {
        let fields = fields(line);
        let [name, hash, salt, version] = fields.as_slice() else {
            return Err(format!("line {}: expected four fields", number + 2));
        };
        let hash = hex::decode(hash).ok().filter(|hash| !hash.is_empty());
        let Some(hash) = hash else {
            return Err(format!(
                "line {}: the hash for {name} is not valid hexadecimal",
                number + 2
            ));
        };
        if let "sha1" | "sha256" = version.as_str() {
            let encoded = pbkdf2_hash(version, PBKDF2_ROUNDS, salt.as_bytes(), &hash);
            hashes.insert(name.clone(), encoded);
        }
    }
    Ok(hashes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_psql_csv_output() {
        let hash = "00112233445566778899aabbccddeeff";
        let text = format!(
            "name,hash,salt,version\r\n\"library+ci\",{hash},somesalt,sha256\r\nann,{hash},salt,sha1\r\nold,{hash},salt,md5\r\n"
        );
        let hashes = parse(&text).unwrap();
        assert_eq!(hashes.keys().collect::<Vec<_>>(), ["ann", "library+ci"]);
        assert!(hashes["library+ci"].starts_with("$pbkdf2-sha256$i=4096$"));
        assert!(parse("name,secret\n").is_err());
        assert!(parse("name,hash,salt,version\nann,xy,salt,sha1\n").is_err());
    }
}
