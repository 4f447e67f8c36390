//! Writes an entry as JSON. The result is that of `serde_json`, which is slower because it escapes each key and formats each address.

use std::net::SocketAddr;

use serde::Serialize;

use super::Entry;

type Written = serde_json::Result<()>;

impl Entry<'_> {
    pub(crate) fn write_json(&self, out: &mut Vec<u8>) -> Written {
        let mut line = Line(out);
        line.value("{\"time\":", &self.time)?;
        line.value(",\"direction\":", &self.direction)?;
        line.value(",\"protocol\":", &self.protocol)?;
        line.name(",\"from\":", self.from.as_ref().map(|id| [id.as_str()]));
        line.text(",\"caller\":", &self.caller)?;
        line.text(",\"by_address\":", &self.by_address)?;
        line.address(",\"client\":", self.client)?;
        let service = self.service.as_ref();
        line.name(
            ",\"service\":",
            service.map(|key| [key.namespace.as_str(), "/", key.name.as_str()]),
        );
        line.value(",\"port\":", &self.port)?;
        line.text(",\"method\":", &self.method)?;
        line.text(",\"authority\":", &self.authority)?;
        line.text(",\"path\":", &self.path)?;
        line.optional(",\"status\":", self.status)?;
        line.optional(",\"grpc_status\":", self.grpc_status)?;
        line.value(",\"duration_ms\":", &self.duration_ms)?;
        line.value(",\"request_bytes\":", &self.request_bytes)?;
        line.value(",\"response_bytes\":", &self.response_bytes)?;
        line.value(",\"security\":", &self.security)?;
        line.name(",\"to\":", self.to.as_ref().map(|id| [id.as_str()]));
        line.address(",\"endpoint\":", self.endpoint)?;
        line.text(",\"version\":", &self.version)?;
        line.text(",\"decided_by\":", &self.decided_by)?;
        line.value(",\"retries\":", &self.retries)?;
        line.optional(
            ",\"failed_tries\":",
            Some(&*self.failed_tries).filter(|all| !all.is_empty()),
        )?;
        line.text(",\"reason\":", &self.reason)?;
        line.text(",\"trace_id\":", &self.trace_id)?;
        out.push(b'}');
        Ok(())
    }
}

/// Each `key` comes with its punctuation. It is written only if there is a value.
struct Line<'l>(&'l mut Vec<u8>);

impl Line<'_> {
    fn put(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
    }

    fn value(&mut self, key: &str, value: &impl Serialize) -> Written {
        self.put(key);
        serde_json::to_writer(&mut *self.0, value)
    }

    fn optional(&mut self, key: &str, value: Option<impl Serialize>) -> Written {
        value.map_or(Ok(()), |value| self.value(key, &value))
    }

    fn text(&mut self, key: &str, text: &str) -> Written {
        self.optional(key, Some(text).filter(|text| !text.is_empty()))
    }

    /// A name that was validated, so that none of its characters needs escaping.
    fn name<const PARTS: usize>(&mut self, key: &str, parts: Option<[&str; PARTS]>) {
        if let Some(parts) = parts {
            self.put(key);
            self.0.push(b'"');
            parts.into_iter().for_each(|part| self.put(part));
            self.0.push(b'"');
        }
    }

    fn address(&mut self, key: &str, address: Option<SocketAddr>) -> Written {
        let Some(SocketAddr::V4(address)) = address else {
            return self.optional(key, address);
        };
        let mut digits = itoa::Buffer::new();
        self.put(key);
        for (before, octet) in b"\"...".iter().zip(address.ip().octets()) {
            self.0.push(*before);
            self.put(digits.format(octet));
        }
        self.0.push(b':');
        self.put(digits.format(address.port()));
        self.0.push(b'"');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_that_of_serde() {
        let text = "a \"b\"\n\\ \u{1b}ü";
        // No `..`, so that a new field is not forgotten.
        let whole = Entry {
            time: text.into(),
            direction: text.into(),
            protocol: text.into(),
            from: "east".parse().ok(),
            caller: text.into(),
            by_address: text.into(),
            client: "10.0.200.1:4000".parse().ok(),
            service: "shop/cart".parse().ok(),
            port: 80,
            method: text.into(),
            authority: text.into(),
            path: text.into(),
            status: Some(200),
            grpc_status: Some(14),
            duration_ms: 2.5,
            request_bytes: 1,
            response_bytes: 2,
            security: tombolo_clusterset::mesh::edges::Security::Mtls,
            to: "west".parse().ok(),
            endpoint: "[fd00::7]:80".parse().ok(),
            version: text.into(),
            decided_by: text.into(),
            retries: 3,
            failed_tries: vec![text.to_owned(); 2].into(),
            reason: text.into(),
            trace_id: text.into(),
        };
        for entry in [whole, Entry::default()] {
            let mut line = Vec::new();
            entry.write_json(&mut line).unwrap();
            assert_eq!(
                String::from_utf8(line).unwrap(),
                serde_json::to_string(&entry).unwrap()
            );
        }
    }
}
