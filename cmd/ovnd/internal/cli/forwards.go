package cli

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/ovnd/ovnd/api/types"
)

// ParseForwards returns a request for each target in args. Listen is empty if the target has no
// LOCAL, and Target has no port if it names a whole service.
func ParseForwards(shared types.ForwardRequest, args []string) (reqs []types.ForwardRequest, err error) {
	for ; len(args) > 0; args = args[1:] {
		req := shared
		if len(args) > 1 && isLocal(args[0]) {
			if req.Listen, err = ListenAddr(args[0]); err != nil {
				return nil, err
			}
			args = args[1:]
		}
		req.Target = args[0]
		if rest, protocol := SplitProtocol(req.Target); protocol == "tcp" || protocol == "udp" {
			req.Target, req.Protocol = rest, protocol
		}
		if req.Listen != "" || req.Protocol != "" || isLocal(req.Target) || strings.Contains(req.Target, ":") {
			if _, err := ParseTarget(req.Target); err != nil {
				return nil, err
			}
		}
		reqs = append(reqs, req)
	}
	return reqs, nil
}

// isLocal reports whether an argument of `forward` looks like a port, address or path of this machine.
func isLocal(arg string) bool {
	rest, protocol := SplitProtocol(arg)
	knownProtocol := protocol == "tcp" || protocol == "udp"
	if strings.Contains(rest, ":") && knownProtocol {
		return false
	}
	host, _, err := net.SplitHostPort(arg)
	if err != nil {
		host = arg
	}
	_, err = netip.ParseAddr(host)
	return err == nil || host == "localhost" || strings.Trim(host, "-0123456789") == "" || strings.Contains(arg, "/")
}

// ParseTarget reads the target of a connection, NAME:PORT.
func ParseTarget(s string) (string, error) {
	name, port, err := net.SplitHostPort(s)
	switch {
	case strings.Contains(s, "/"):
		return "", fmt.Errorf("%q: want NAME:PORT, without scheme and path", s)
	case err != nil:
		return "", fmt.Errorf("%q: want NAME:PORT", s)
	case name == "":
		return "", fmt.Errorf("%q: the name is empty: want NAME:PORT", s)
	}
	if _, err := ParsePort(port); err != nil {
		return "", fmt.Errorf("%q: %w", s, err)
	}
	return s, nil
}

// SplitProtocol cuts "/tcp" or "/udp" off.
func SplitProtocol(s string) (rest, protocol string) {
	rest, protocol, _ = strings.Cut(s, "/")
	return rest, protocol
}
