//! The decoder that `RIVVEN_FUZZ_TARGET` names, under libFuzzer.
#![no_main]

use std::cell::RefCell;

type Decoder = Box<dyn FnMut(&[u8])>;

thread_local! {
    static DECODER: RefCell<Decoder> =
        RefCell::new(Box::new(rivven_tests::fuzz::guided_decoder().expect("a decoder")));
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| DECODER.with_borrow_mut(|decode| decode(input)));
