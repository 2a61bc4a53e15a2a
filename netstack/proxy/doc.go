// Package proxy is a proxy server for a user's programs. One port speaks SOCKS5 (RFC
// 1928) with CONNECT and UDP ASSOCIATE, and HTTP with CONNECT (RFC 9110 §9.3.6) and
// requests in absolute form (RFC 9112 §3.2.2); the first byte of a connection tells them
// apart. A [Dialer] connects to what clients name.
//
// A plain HTTP request arrives as if the client had connected to the server itself: the proxy removes
// the scheme and host from the URL and its own Proxy- fields, and changes no other byte in either
// direction. So Connection, Upgrade and the framing of bodies stay between the two ends.
//
// # Authentication
//
// A client sends a user name and a password, by RFC 1929 or HTTP's Basic scheme. A process
// of the node's user needs none: for a loopback connection the kernel tells which user has
// the socket at the other end (sock_diag(7) on Linux, the sysctl pcblist_n on macOS,
// GetExtendedTcpTable on Windows). A client whose user stays unknown needs the password.
// Where macOS hides the sockets of other processes, see [UserCheckLimit].
//
// # Errors
//
//	                         SOCKS5 reply               HTTP status, error of RFC 9209
//	name does not exist      4 host unreachable         502 dns_error
//	no backend               4 host unreachable         503 destination_unavailable
//	port refuses             5 connection refused       502 connection_refused
//	no answer                6 TTL expired              504 connection_timeout
//	host unreachable         4 host unreachable         502 destination_ip_unroutable
//	network unreachable      3 network unreachable      502 destination_ip_unroutable
//	address not permitted    2 not allowed              403 destination_ip_prohibited
//	no HTTP response         -                          502 http_protocol_error
//	anything else            1 general failure          500 proxy_internal_error
package proxy
