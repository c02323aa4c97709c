//! Keeps secrets out of the audit events of changes.
//!
//! No route takes a secret, but a caller may send one by mistake. An event is begun before the
//! route has checked its parameters.

use axum::extract::Query;
use axum::http::Uri;

const HIDDEN: &str = "[hidden]";
const SECRET_WORDS: [&str; 7] = ["auth", "credential", "key", "pass", "pw", "secret", "token"];

fn names_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| text.contains(word))
}

/// Whether a decoded parameter may hold a secret.
pub(super) fn is_sensitive(name: &str, value: &str) -> bool {
    let has_bad_port = |address: &str| {
        let parts = address.trim().rsplit_once(':');
        parts.is_some_and(|(_, port)| port.parse::<u16>().is_err())
    };
    let has_settings = value.contains(['=', '"']);
    names_secret(name)
        || name.contains('@')
        || value.contains('@')
        || has_settings && names_secret(value)
        || name == "source_config" && value.contains([':', '\n'])
        || name == "from" && value.split(',').any(has_bad_port)
}

/// The query string, without the parameters that may hold a secret.
pub(super) fn query(uri: &Uri) -> String {
    let Ok(Query(decoded)) = Query::<Vec<(String, String)>>::try_from_uri(uri) else {
        return HIDDEN.to_owned();
    };
    let pairs = uri.query().unwrap_or_default().split('&');
    let mut shown = Vec::new();
    for (pair, (name, value)) in pairs.filter(|pair| !pair.is_empty()).zip(decoded) {
        let is_hidden = !pair.contains('=') || is_sensitive(&name, &value);
        shown.push(if is_hidden { HIDDEN } else { pair });
    }
    shown.join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        query(&format!("/mirrors/add-link?{text}").parse().unwrap())
    }

    #[test]
    fn a_password_is_hidden_wherever_a_caller_puts_it() {
        for mistake in [
            "from=jane:hunter2@host:9092",
            "from=jane%3Ahunter2%40host%3A9092",
            "from=jane:hunter2&hunter2@host",
            "sasl.Password=hunter2",
            "source_config=%7Bpassword:hunter2%7D",
            "source_config=sasl.password%3Dhunter2",
            "configs=%7B%22password%22:%22hunter2%22%7D",
        ] {
            let text = shown(&format!("link=east&&{mistake}"));
            assert!(text.starts_with("link=east&[hidden]"), "{text}");
            assert!(!text.contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn ordinary_parameters_stay() {
        let text = "topic=password-resets&from=a:9092,b%3A9092&nodes=";
        assert_eq!(shown(text), text);
    }
}
