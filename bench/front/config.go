// SPDX-License-Identifier: Apache-2.0

package front

import "fmt"

// haproxyConfig: one thread for each core, as HAProxy does by itself, connections to the engine are kept and shared, and
// what comes is sent on at once.
func haproxyConfig(listen, engine, _, cert string) string {
	if cert != "" {
		listen += " ssl crt " + cert
		engine += " ssl verify required ca-file " + cert + " verifyhost " + serverName
	}
	return fmt.Sprintf(`global
    maxconn 4096
defaults
    mode http
    timeout connect 5s
    timeout client 10m
    timeout server 10m
    option http-no-delay
    http-reuse always
listen engine
    bind %s
    server engine %s
`, listen, engine)
}

// nginxConfig: one worker for each core, as Debian has it, connections to the engine are kept, and nothing is gathered,
// neither requests nor answers.
func nginxConfig(listen, engine, dir, cert string) string {
	scheme, secure := "http", ""
	if cert != "" {
		listen, scheme = listen+" ssl", "https"
		secure = fmt.Sprintf(`ssl_protocols TLSv1.3;
        ssl_certificate %[1]s;
        ssl_certificate_key %[2]s;
        proxy_ssl_protocols TLSv1.3;
        proxy_ssl_verify on;
        proxy_ssl_trusted_certificate %[1]s;
        proxy_ssl_name %[3]s;`, cert, keyOf(cert), serverName)
	}
	return fmt.Sprintf(`daemon off;
user root; # the only user in the namespace of make bench-gate
worker_processes auto;
pid %[3]s/nginx.pid;
error_log stderr error;
events { worker_connections 4096; }
http {
    access_log off;
    client_body_temp_path %[3]s/nginx-body;
    proxy_temp_path %[3]s/nginx-proxy;
    fastcgi_temp_path %[3]s/nginx-fastcgi;
    uwsgi_temp_path %[3]s/nginx-uwsgi;
    scgi_temp_path %[3]s/nginx-scgi;
    keepalive_requests 1000000000;
    upstream engine {
        server %[2]s;
        keepalive 128;
        keepalive_requests 1000000000;
    }
    server {
        listen %[1]s;
        %[5]s
        client_max_body_size 0;
        location / {
            proxy_pass %[4]s://engine;
            proxy_http_version 1.1;
            proxy_set_header Connection "";
            proxy_buffering off;
            proxy_request_buffering off;
            proxy_read_timeout 10m;
            proxy_send_timeout 10m;
        }
    }
}
`, listen, engine, dir, scheme, secure)
}
