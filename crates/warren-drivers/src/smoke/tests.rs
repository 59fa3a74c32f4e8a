//! Pages from a real socket, including those of a hostile task.

use super::*;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

const HTML: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\n\r\n";

/// Loads `/` from a server that sends `respond(path)`, followed by `filler` without end.
async fn load_from(respond: impl Fn(&str) -> String, filler: &str) -> Outcome {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let page = Page {
        port: listener.local_addr().unwrap().port(),
        origin: "https://shop.example".to_owned(),
        path: "/".to_owned(),
        is_guess: false,
        is_required: false,
        is_internal: false,
    };

    let serve = async {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            assert!(head.contains("shop.example\r\nx-forwarded-proto: https\r\n"), "{head}");

            let _ = stream.write_all(respond(head.split(' ').nth(1).unwrap()).as_bytes()).await;
            while !filler.is_empty() && stream.write_all(filler.as_bytes()).await.is_ok() {}
        }
    };
    tokio::select! {
        outcome = load(Ipv4Addr::LOCALHOST, &page) => outcome,
        never = serve => never,
    }
}

fn redirect(to: &str) -> String {
    format!("HTTP/1.1 302 Found\r\nlocation: {to}\r\n\r\n")
}

#[tokio::test]
async fn own_scripts_are_loaded_after_redirects() {
    let page = "<!-- <script src=old.js></script> --><script>'<script src=text.js>'</script>\
        <script src=//cdn.example/lib.js></script><script src='app.js?a&amp;b'></script>\
        <script src=/gone.js></script>";
    let site = |path: &str| match path {
        "/" => redirect("https://shop.example/en/"),
        "/en/app.js?a&b" => "HTTP/1.1 200 OK\r\n\r\nrun()".to_owned(),
        _ => format!("{HTML}{page}"),
    };
    let outcome = load_from(site, "").await.to_string();
    assert_eq!(outcome, "200, 1 script loads, but its script /gone.js is an HTML page");
}

#[tokio::test]
async fn scripts_at_the_public_address_are_requested_from_the_task() {
    let page = "<script src=//cdn.example/lib.js></script>\
        <script src=https://www.shop.example/app.js></script>\
        <link rel=canonical href=https://www.shop.example/>";
    let site = |path: &str| match path {
        "/" => format!("{HTML}{page}"),
        _ => "HTTP/1.1 404 Not Found\r\n\r\n".to_owned(),
    };
    assert_eq!(load_from(site, "").await.to_string(), "200, but its script /app.js returns 404");
}

#[tokio::test]
async fn redirects_never_leave_the_task() {
    for to in
        ["http://169.254.169.254/", "//other.example:22/", "http://shop.example/", "file:///etc"]
    {
        assert_eq!(load_from(|_| redirect(to), "").await, Outcome::Elsewhere, "{to}");
    }
    assert_eq!(load_from(|path| redirect(&format!("{path}a")), "").await, Outcome::RedirectLoop);
}

#[tokio::test]
async fn redirect_to_localhost_is_not_a_login() {
    for to in
        ["http://localhost:3000/", "https://127.0.0.1/", "http://0.0.0.0/", "//shop.example:8080/"]
    {
        assert_eq!(load_from(|_| redirect(to), "").await, Outcome::Localhost, "{to}");
    }
}

#[tokio::test]
async fn page_that_ends_in_the_middle_is_cut_off() {
    let load = async |page: &str| load_from(|_| format!("{HTML}{page}"), "").await.to_string();
    assert_eq!(load("<html><body><div><p>Hello").await, "200, but the page is cut off");
    assert_eq!(load("<html><div><p>Hello</div>").await, "200");
}

#[tokio::test]
async fn endless_responses_are_cut_off() {
    let padding = "x".repeat(8000);
    assert_eq!(load_from(|_| HTML.to_owned(), &padding).await.to_string(), "200");

    let interim = format!("HTTP/1.1 100 Continue\r\nx: {padding}\r\n\r\n");
    assert_eq!(load_from(|_| String::new(), &interim).await, Outcome::NotHttp);
}

#[tokio::test]
async fn setup_pages_are_told_from_other_redirects() {
    let installers = ["/wp-admin/install.php", "/setup/account", "/install?step=1"];
    for to in
        installers.into_iter().chain(["/docs/install", "/login?next=/setup", "/installation/"])
    {
        let site = |path: &str| if path == "/" { redirect(to) } else { format!("{HTML}Welcome") };
        let outcome = load_from(site, "").await;
        assert_eq!(outcome.to_string().contains("setup page"), installers.contains(&to), "{to}");
    }
}

#[tokio::test]
async fn faults_with_a_good_status_are_recognised() {
    for (page, shows) in [
        ("<title>Installation - Gitea</title><input type=password>", "a setup page"),
        ("<title>Welcome to nginx!</title>", "the web server's default page"),
        ("<title>Index of /</title>", "a directory listing"),
        ("<?php require 'app.php';", "PHP source code"),
        ("<h1>Shop</h1><br />\n<b>Fatal error</b>:  Uncaught Error", "a fatal PHP error"),
        ("\nParse error: syntax error in /a.php on line 3\n", "a fatal PHP error"),
        ("\nWarning: no file\n\nFatal error: in /a.php on line 3\n", "a fatal PHP error"),
    ] {
        let outcome = load_from(|_| format!("{HTML}{page}"), "").await.to_string();
        assert!(outcome.contains(shows), "{page}: {outcome}");
    }
}

#[tokio::test]
async fn pages_that_only_mention_faults_are_fine() {
    for page in [
        "<title>Installation - Manual</title><input type=search>",
        "<title>Acme Solar Installation</title><input type=password>",
        "<title>Sign in</title><svg><title>Setup</title></svg><input type=password>",
        "<title>Blog</title><h2>Welcome to nginx!</h2><pre>\nFatal error: &lt;?php</pre>",
        "<br />\n<b>Deprecated</b>:  old function<h1>Shop</h1>",
    ] {
        assert_eq!(load_from(|_| format!("{HTML}{page}"), "").await.to_string(), "200", "{page}");
    }
}
