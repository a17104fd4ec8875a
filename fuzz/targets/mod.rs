//! Runs each fuzz target as a unit test, on its corpus and on seeded mutations of the corpus.
//!
//! For coverage-guided fuzzing, run `just long fuzz`.

use std::path::Path;

use arbitrary::{Arbitrary, Unstructured};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Mutated inputs per target. `ROADSTEAD_ROUNDS` overrides this.
const MUTATIONS: usize = 5000;
const MAX_INPUT_BYTES: usize = 4096;

macro_rules! targets {
    ($($name:ident)*) => { $(
        mod $name;

        #[test]
        fn $name() {
            try_inputs(stringify!($name), |bytes| {
                if let Ok(input) = Arbitrary::arbitrary_take_rest(Unstructured::new(bytes)) {
                    $name::run(input);
                }
            });
        }
    )* };
}

targets! {
    apply credentials delta_decode delta_encode envelope files framing headers manifest names paths
    peer_messages policies queries records sessions
}

/// Saves the current input to a file if the target panics.
struct SaveOnPanic<'a> {
    target: &'a str,
    input: &'a [u8],
}

impl Drop for SaveOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let file = std::env::temp_dir().join(format!("roadstead-{}-input", self.target));
            std::fs::write(&file, self.input).unwrap();
            let (target, file) = (self.target, file.display());
            println!("the input is in {file}: keep it in fuzz/corpus/{target}/");
        }
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn try_inputs(target: &str, run: impl Fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let files = std::fs::read_dir(corpus.join(target)).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let corpus_inputs: Vec<Vec<u8>> = files
        .iter()
        .map(|file| std::fs::read(file).unwrap())
        .collect();
    assert!(!corpus_inputs.is_empty(), "{target} has no kept inputs");
    let run = |input: &[u8]| {
        let _guard = SaveOnPanic { target, input };
        run(input);
    };
    corpus_inputs.iter().for_each(|input| run(input));

    let seed = env_number("ROADSTEAD_SEED").unwrap_or(1);
    println!("{target}: ROADSTEAD_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mutations = env_number("ROADSTEAD_ROUNDS").map_or(MUTATIONS, |n| n as usize);
    for _ in 0..mutations {
        let mut input = one_of(&corpus_inputs, &mut rng).clone();
        for _ in 0..rng.random_range(1..=4) {
            mutate(&mut input, &corpus_inputs, &mut rng);
        }
        input.truncate(MAX_INPUT_BYTES);
        run(&input);
    }
}

fn one_of<'a, T>(items: &'a [T], rng: &mut StdRng) -> &'a T {
    &items[rng.random_range(0..items.len())]
}

/// Returns a random, possibly empty range of at most 32 bytes.
fn random_range(bytes: &[u8], rng: &mut StdRng) -> std::ops::Range<usize> {
    let start = rng.random_range(0..=bytes.len());
    start..rng.random_range(start..=bytes.len().min(start + 32))
}

fn mutate(input: &mut Vec<u8>, corpus_inputs: &[Vec<u8>], rng: &mut StdRng) {
    const SPECIAL_BYTES: &[u8] = b"\0\x01\x7f\x80\xff\r\n\t \"%&*+,-./:;=?@[\\]{}09azAZ";
    let at = random_range(input, rng);
    match rng.random_range(0..6) {
        0 => drop(input.drain(at)),
        1 => drop(input.splice(at.start..at.start, input[at].to_vec())),
        2 => drop(input.splice(at.start..at.start, [*one_of(SPECIAL_BYTES, rng)])),
        3 => {
            let other = one_of(corpus_inputs, rng);
            let from = random_range(other, rng);
            input.splice(at, other[from].iter().copied());
        }
        _ if input.is_empty() => input.push(rng.random()),
        4 => {
            let at = rng.random_range(0..input.len());
            input[at] ^= 1 << rng.random_range(0..8);
        }
        _ => {
            let at = rng.random_range(0..input.len());
            input[at] = *one_of(SPECIAL_BYTES, rng);
        }
    }
}
