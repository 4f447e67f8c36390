use proptest::prelude::*;

use super::*;

fn request(text: &str) -> Result<(RequestHead, Connection), Malformed> {
    let mut input = BytesMut::from(text.as_bytes());
    let taken = take_request(&mut input, &mut Search::default())?;
    Ok(taken.expect("the head is complete"))
}

fn written(head: &RequestHead) -> String {
    let mut out = BytesMut::new();
    write_request(head, &mut out);
    String::from_utf8(out.to_vec()).unwrap()
}

#[test]
fn a_request_is_passed_on_without_the_headers_of_its_connection() {
    let text = "POST /a?b=c HTTP/1.1\r\nhOsT: x\r\nSecret: 1\r\nKeep-Alive: 5\r\nConnection: secret, keep-alive, TE\r\n\
                TE: trailers\r\nContent-Length: 3\r\nX-Case: Kept\r\n\r\nabc";
    let mut input = BytesMut::from(text);
    let (head, connection) = take_request(&mut input, &mut Search::default()).unwrap().unwrap();
    assert_eq!(&input[..], b"abc");
    assert!(connection.keeps_alive && head.accepts_trailers);
    assert_eq!(head.length, Length::Known(3));
    assert_eq!(
        written(&head),
        "POST /a?b=c HTTP/1.1\r\nhOsT: x\r\nContent-Length: 3\r\nX-Case: Kept\r\nConnection: TE\r\nTE: trailers\r\n\r\n"
    );
}

#[test]
fn all_forms_of_a_target_are_kept() {
    let table = [
        ("GET / HTTP/1.1", "", "/", "x"),
        ("OPTIONS * HTTP/1.1", "", "*", "x"),
        (
            "GET http://other:81/a?b HTTP/1.1",
            "http://other:81",
            "/a?b",
            "other:81",
        ),
        ("GET http://other HTTP/1.1", "http://other", "/", "other"),
        ("CONNECT other:443 HTTP/1.1", "", "other:443", "other:443"),
    ];
    for (line, prefix, path, authority) in table {
        let (head, _) = request(&format!("{line}\r\nHost: x\r\n\r\n")).unwrap();
        assert_eq!(
            (&head.prefix[..], &head.path[..]),
            (prefix.as_bytes(), path.as_bytes()),
            "{line}"
        );
        assert_eq!(&head.authority[..], authority.as_bytes(), "{line}");
    }
    assert!(request("GET nowhere HTTP/1.1\r\nHost: x\r\n\r\n").is_err());
}

#[test]
fn ambiguous_requests_are_refused() {
    let table = [
        (
            "Host: x\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n",
            400,
        ),
        ("Host: x\r\nContent-Length: 3\r\nContent-Length: 3\r\n", 400),
        ("Host: x\r\nContent-Length: +3\r\n", 400),
        (
            "Host: x\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
            400,
        ),
        ("Host: x\r\nTransfer-Encoding: gzip, chunked\r\n", 501),
        ("Host: x\r\nHost: y\r\n", 400),
        ("", 400),
        ("Host: x\r\nContent-Length : 3\r\n", 400),
        ("Host: x\r\n folded: 1\r\n", 400),
    ];
    for (fields, status) in table {
        let error = request(&format!("POST / HTTP/1.1\r\n{fields}\r\n")).unwrap_err();
        assert_eq!(error.status, status, "{fields:?}");
    }
    let many = "a: b\r\n".repeat(FIELDS_MAX + 1);
    assert_eq!(
        request(&format!("GET / HTTP/1.1\r\n{many}\r\n"))
            .unwrap_err()
            .status,
        431
    );
    for (start, status) in [("GET /", 414), ("GET / HTTP/1.1\r\nA: ", 431)] {
        let endless = start.to_owned() + &"a".repeat(HEAD_MAX);
        assert_eq!(request(&endless).unwrap_err().status, status);
    }
}

#[test]
fn a_head_beyond_a_limit_is_refused_also_if_it_arrives_at_once() {
    let large = format!("a: {}\r\n", "b".repeat(HEAD_MAX));
    let many = "a: b\r\n".repeat(FIELDS_MAX + 1);
    let table = [
        (large, LARGE_REQUEST, LARGE_RESPONSE),
        (many, MANY_REQUEST_FIELDS, MANY_RESPONSE_FIELDS),
    ];
    for (fields, of_request, of_response) in table {
        let refused = request(&format!("GET / HTTP/1.0\r\n{fields}\r\n")).err();
        assert_eq!(refused, Some(of_request));

        let mut input = BytesMut::from(format!("HTTP/1.1 200 OK\r\n{fields}\r\n").as_bytes());
        let refused = take_response(&mut input, &mut Search::default(), b"GET").err();
        assert_eq!(refused, Some(of_response));
    }
}

#[test]
fn http_1_0_keeps_the_connection_only_when_asked() {
    let (_, connection) = request("GET / HTTP/1.0\r\n\r\n").unwrap();
    assert_eq!((connection.keeps_alive, connection.is_old), (false, true));
    let (_, connection) = request("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").unwrap();
    assert!(connection.keeps_alive);
}

#[test]
fn the_length_of_a_response_depends_on_request_and_status() {
    let table = [
        ("GET", "200 OK\r\nContent-Length: 5", Length::Known(5), true),
        ("HEAD", "200 OK\r\nContent-Length: 5", Length::Empty, true),
        ("GET", "204 No Content", Length::Empty, true),
        (
            "GET",
            "304 Not Modified\r\nContent-Length: 5",
            Length::Empty,
            true,
        ),
        (
            "GET",
            "200 OK\r\nTransfer-Encoding: chunked",
            Length::Unknown,
            true,
        ),
        ("GET", "200 OK", Length::Unknown, false),
        (
            "GET",
            "200 OK\r\nContent-Length: 5\r\nConnection: close",
            Length::Known(5),
            false,
        ),
        ("CONNECT", "200 OK", Length::Empty, true),
    ];
    for (method, text, length, keeps_alive) in table {
        let mut input = BytesMut::from(format!("HTTP/1.1 {text}\r\n\r\n").as_bytes());
        let taken = take_response(&mut input, &mut Search::default(), method.as_bytes());
        let (head, connection) = taken.unwrap().unwrap();
        assert_eq!(
            (head.length, connection.keeps_alive),
            (length, keeps_alive),
            "{method} {text}"
        );
    }
}

#[test]
fn an_upgrade_is_passed_on_unless_it_is_to_http_2() {
    let ask = |protocol: &str| {
        let text = format!("GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: {protocol}\r\n\r\n");
        request(&text).unwrap().0.upgrade
    };
    assert_eq!(ask("websocket").as_deref(), Some(&b"websocket"[..]));
    assert_eq!(ask("h2c"), None);
}

#[test]
fn an_upgrade_hides_no_other_option_of_the_connection() {
    let table = [
        ("HTTP/1.1\r\nHost: x", 200, "Upgrade"),
        ("HTTP/1.1\r\nHost: x\r\nConnection: close", 200, "Upgrade, close"),
        ("HTTP/1.0", 200, "Upgrade, close"),
        ("HTTP/1.0\r\nConnection: keep-alive", 200, "Upgrade, keep-alive"),
        ("HTTP/1.1\r\nHost: x\r\nConnection: close", 101, "Upgrade"),
    ];
    for (client, status, options) in table {
        let (_, connection) = request(&format!("GET / {client}\r\n\r\n")).unwrap();
        let mut head = ResponseHead::new(status, 0);
        head.upgrade = Some("h2".into());

        let mut out = BytesMut::new();
        write_response(&head, connection, &mut out);

        let end = format!("\r\nConnection: {options}\r\nUpgrade: h2\r\n\r\n");
        assert!(out.ends_with(end.as_bytes()), "{client:?}: {out:?}");
    }
}

#[test]
fn a_request_for_an_upgrade_still_accepts_trailers() {
    let text =
        "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, TE\r\nUpgrade: TLS/1.2\r\nTE: trailers\r\n\r\n";

    assert_eq!(written(&request(text).unwrap().0), text);
}

proptest! {
    #[test]
    fn a_head_in_pieces_is_the_same_head(piece in 1usize..30) {
        let text = b"GET /a HTTP/1.1\r\nHost: x\r\nA: b\r\n\r\nrest";
        let mut input = BytesMut::new();
        let mut search = Search::default();
        let mut found = None;
        for piece in text.chunks(piece) {
            input.extend_from_slice(piece);
            if found.is_none() {
                found = take_request(&mut input, &mut search).unwrap();
            }
        }
        let (head, _) = found.expect("complete");
        prop_assert_eq!(&head.path[..], b"/a");
        prop_assert_eq!(&input[..], b"rest");
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut input = BytesMut::from(&bytes[..]);
        drop(take_request(&mut input, &mut Search::default()));
        let mut input = BytesMut::from(&bytes[..]);
        drop(take_response(&mut input, &mut Search::default(), b"GET"));
    }
}
