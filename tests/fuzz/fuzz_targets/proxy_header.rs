#![no_main]
libfuzzer_sys::fuzz_target!(|input: &[u8]| tombolo_fuzz::search(
    &tombolo_fuzz::targets::proxy_header::TARGET,
    input
));
