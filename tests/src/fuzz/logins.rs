//! The targets for what a client sends to authenticate, and for the rules applied to it.

use rivven_kafka::PrincipalRules;
use rivven_kafka::fuzzing::{decodes_sasl, decodes_subject};

use super::targets::Target;

pub(super) const SASL: Target = Target {
    name: "sasl",
    about: "SCRAM and PLAIN messages",
    samples: || {
        Ok(owned(&[
            b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO",
            b"y,a=a=2Cb=3D,n=a=2Cb=3D,r=nonce,tokenauth=false",
            b"r=cs,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
            b"c=biws,r=cs,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
            b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
            b"\0alice\0correct horse",
            b"alice\0alice\0correct horse",
        ]))
    },
    repair: |_, _| {},
    decoder: || Ok(Box::new(decodes_sasl)),
};

pub(super) const BASIC: Target = Target {
    name: "basic",
    about: "HTTP Basic logins on the admin port",
    samples: || {
        Ok(owned(&[
            b"Basic cm9vdDpzZWNyZXQ=",
            b"basic  YTpi",
            b"alice:correct:horse battery",
        ]))
    },
    repair: |_, _| {},
    decoder: || Ok(Box::new(rivven_node::fuzzing::decodes_basic)),
};

pub(super) const SUBJECT: Target = Target {
    name: "subject",
    about: "subjects of client certificates",
    samples: || {
        Ok(owned(&[
            b"\x31\x1b\x30\x19\x06\x03\x55\x04\x03\x0c\x12 alice, OU=x+y#z\\ ",
            b"\x31\x11\x30\x0f\x06\x03\x55\x04\x07\x1e\x08\0K\0\xf6\0l\0n",
            b"\x31\x12\x30\x10\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x09\x01\x16\x03a@b",
            b"\x31\x14\x30\x08\x06\x03\x55\x04\x0b\x13\x01x\x30\x08\x06\x03\x55\x04\x03\x14\x01\xff",
        ]))
    },
    repair: |_, _| {},
    decoder: || Ok(Box::new(decodes_subject)),
};

pub(super) const PRINCIPAL_RULES: Target = Target {
    name: "principal-rules",
    about: "principal mapping rules, applied to a subject",
    samples: || {
        Ok(owned(&[
            b"RULE:^CN=(.*?),OU=Apps.*$/$1/L, DEFAULT",
            br"RULE:CN=(?<name>\w{1,9}),(.*)/${name}\/$2$7/U",
        ]))
    },
    repair: |_, _| {},
    decoder: || {
        Ok(Box::new(|input| {
            let rules = String::from_utf8_lossy(input).parse::<PrincipalRules>();
            rules
                .map(|rules| rules.apply("CN=Zoe,OU=Apps,L=Köln"))
                .is_ok()
        }))
    },
};

fn owned(samples: &[&[u8]]) -> Vec<Vec<u8>> {
    samples.iter().map(|sample| sample.to_vec()).collect()
}
