// Package proxies lets programs of the machine use a node's networks without an interface:
// SOCKS5 and HTTP proxies, forwarded and exposed ports, and ping. It owns the node's own
// endpoints, from which their connections come.
package proxies
