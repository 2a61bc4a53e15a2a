package cli

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"strings"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// CheckNodeVersion returns the refusal of the node or guest that a command addresses, or nil if it is recent enough.
func CheckNodeVersion(version string) error {
	if buildinfo.IsTooOld(version) {
		return buildinfo.TooOld("the node", version)
	}
	return nil
}

// AcceptOldNode lets the command use a node of any release. It is for the commands that follow a refusal's advice.
func (c *CLI) AcceptOldNode() { c.nodeAccepted.Store(true) }

// RefuseOldNode returns a dialer that fails if the node is too old, because such a node may ignore a part of a request in
// silence. It asks on the first connection itself: through ssh, one more would cost a login.
func (c *CLI) RefuseOldNode(dial ovnd.Dialer) ovnd.Dialer {
	return func(ctx context.Context) (net.Conn, error) {
		conn, err := dial(ctx)
		if err != nil || c.nodeAccepted.Load() {
			return conn, err
		}
		version, isClosed, err := askVersion(ctx, conn)
		if refusal := CheckNodeVersion(version); err == nil && refusal != nil {
			err = refusal
			c.refusal.Store(&refusal)
		}
		if err != nil || isClosed {
			_ = conn.Close() // it has carried only the question
		}
		if err != nil {
			return nil, err
		}
		if c.nodeAccepted.Store(true); isClosed {
			return dial(ctx)
		}
		return conn, nil
	}
}

// askVersion returns the version in the header "Server: Docker/VERSION (OS)", which all releases send. isClosed
// reports that the connection takes no further request, as behind some proxies.
func askVersion(ctx context.Context, conn net.Conn) (version string, isClosed bool, err error) {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := io.WriteString(conn, "GET /_ping HTTP/1.1\r\nHost: ovnd\r\n\r\n"); err != nil {
		return "", true, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil) // nothing follows the answer, so the buffer takes no more
	if err != nil {
		return "", true, err
	}
	version, _, _ = strings.Cut(strings.TrimPrefix(resp.Header.Get("Server"), "Docker/"), " ")
	return version, resp.Close, resp.Body.Close() // it reads the rest
}
