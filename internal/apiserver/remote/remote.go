// Package remote finds containers and tasks by name, sends a manager's requests to the nodes that have them, and
// limits the answers.
//
// A manager distrusts the answers: it limits their size, and refuses a path that leads out of a volume. ovnd's commands
// replace control characters in texts that come from workers, tasks, guests and images. They leave a task's own output
// unchanged.
package remote

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
)

// maxAnswerHeader limits the status line and headers of another node's response, in bytes.
const maxAnswerHeader = 64 << 10

// A Dialer connects a manager to the other nodes of its swarm.
type Dialer interface {
	// NodeID returns the ID of this node.
	NodeID() string
	// DialNode returns a connection to a node's channel for managers. ctx limits only the
	// attempt. The error's text calls the node "it".
	DialNode(ctx context.Context, node *swarm.Node) (net.Conn, error)
}

// A Swarm gives a manager's view of the swarm.
type Swarm interface {
	TaskSource
	GetServices(swarmbackend.ServiceListOptions) ([]swarm.Service, error)
	GetNodes(swarmbackend.NodeListOptions) ([]swarm.Node, error)
	GetNode(idOrName string) (swarm.Node, error)
	UpdateNode(id string, version uint64, spec swarm.NodeSpec) error
	// Status returns the node's state and role, such as "active/manager".
	Status() string
}

// A Client sends a manager's requests to other nodes.
type Client struct {
	Streams context.Context // ends when the server must end its streams
	Swarm   Swarm           // nil on a guest
	Nodes   Dialer          // nil on a guest
}

// An AuditFunc logs a request that this node has got from a manager.
type AuditFunc func(ctx context.Context, action, task string, more ...any)

// SetJSON replaces the body of a request.
func SetJSON(req *http.Request, v any) {
	body, _ := json.Marshal(v) // the types of requests always encode
	req.Body, req.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
}

// RoundTrip sends a request to another node. rest has the data after the response's header.
func RoundTrip(conn net.Conn, req *http.Request) (resp *http.Response, rest io.Reader, err error) {
	limited := &io.LimitedReader{R: conn, N: maxAnswerHeader}
	in := bufio.NewReader(limited)
	if err = send(conn, req); err == nil {
		resp, err = http.ReadResponse(in, req)
	}
	if err != nil {
		return nil, nil, cerrdefs.ErrUnavailable.WithMessage("the connection to the other node has failed: " + err.Error())
	}
	limited.N = 1<<63 - 1
	return resp, in, nil
}

// send writes a request. It writes an upload of files in the background, because the other node may refuse that before its end.
func send(conn net.Conn, req *http.Request) error {
	if req.Method != http.MethodPut || path.Base(req.URL.Path) != "archive" {
		return req.Write(conn)
	}
	go func() {
		if req.Write(conn) != nil {
			_ = conn.Close() // the other node must not take the upload for complete
		}
	}()
	return nil
}

// LacksRoute tells the 404 for an unknown route from the 404 for an unknown object. Each route sets this header.
func LacksRoute(resp *http.Response) bool {
	return resp.StatusCode == http.StatusNotFound && resp.Header.Get("Api-Version") == ""
}

// CloseWith closes conn when ctx ends or the server ends its streams. The caller must call release, which
// closes it too.
func (rm *Client) CloseWith(ctx context.Context, conn net.Conn) (release func()) {
	disconnect := func() { _ = conn.Close() }
	stopClient, stopServer := context.AfterFunc(ctx, disconnect), context.AfterFunc(rm.Streams, disconnect)
	return func() {
		stopClient()
		stopServer()
		disconnect()
	}
}
