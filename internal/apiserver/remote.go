package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// A forwarder passes a manager's requests for a task on to the task's node.
type forwarder struct {
	*remote.Client
	containers ContainerBackend
}

// A taskConn is a connection to the node of a task.
type taskConn struct {
	net.Conn
	task, node string // their names
}

// dialTask connects to the node of the task that term names. It returns nil if this node has to answer: the
// task is here, or there is none.
func (rm *forwarder) dialTask(ctx context.Context, term string) (*taskConn, error) {
	if rm.Nodes == nil || isHere(rm.containers.Containers(), term) {
		return nil, nil
	}
	t, task := remote.FindTask(rm.Swarm, term)
	if t == nil || t.NodeID == rm.Nodes.NodeID() {
		return nil, nil
	}
	node, err := rm.Swarm.GetNode(t.NodeID)
	if err != nil {
		return nil, nil //nolint:nilerr // the node was removed, and its containers with it
	}
	name := printable.Text(node.Description.Hostname)
	conn, err := rm.Nodes.DialNode(ctx, &node)
	if err == nil {
		return &taskConn{conn, task, name}, nil
	}
	text := fmt.Sprintf("%s on this node: it runs on %s, but %v", term, name, err)
	if errors.Is(err, channel.ErrUnsupported) {
		text += fmt.Sprintf(". Run the command on %s, for container %s", name, task)
	}
	// Not found, so that `docker inspect` goes on to the swarm's record of the task.
	return nil, remote.NoSuchContainer(text)
}

// isHere reports whether term means one of these containers. SERVICE.SLOT of a task that has ended may mean
// its successor on another node.
func isHere(list []model.Container, term string) bool {
	c, err := remote.FindContainer(list, term)
	if err != nil {
		return !cerrdefs.IsNotFound(err)
	}
	return c.Running() || c.Name != strings.TrimPrefix(term, "/")+"."+remote.TaskID(c)
}

// forTask serves /containers/{name}/action on the node of the task, or else with local.
func (rm *forwarder) forTask(action string, local httputils.APIFunc) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
		conn, err := rm.dialTask(ctx, vars["name"])
		if err != nil {
			return err
		}
		if conn == nil {
			return local(ctx, w, r, vars)
		}
		return rm.forward(ctx, w, conn, passOn(ctx, r, "/containers/"+conn.task+"/"+action))
	}
}

// forExec serves /exec/{id}/action on the node of the command, or else with local. The ID of a command that
// a manager has created on another node ends in a dot and that node's ID.
func (rm *forwarder) forExec(action string, local httputils.APIFunc) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
		_, nodeID, _ := strings.Cut(vars["id"], ".")
		if rm.Nodes == nil || nodeID == "" || nodeID == rm.Nodes.NodeID() {
			return local(ctx, w, r, vars)
		}
		node, err := rm.Swarm.GetNode(nodeID)
		if err != nil {
			return err
		}
		conn, err := rm.Nodes.DialNode(ctx, &node)
		if err != nil {
			return cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("the command is on node %s, but %v", node.Description.Hostname, err))
		}
		req := passOn(ctx, r, "/exec/"+vars["id"]+"/"+action)
		if action == "start" {
			return rm.startExec(ctx, w, r, conn, req)
		}
		return rm.forward(ctx, w, conn, req)
	}
}

// passOn returns r as a request for another node, in the client's API version.
func passOn(ctx context.Context, r *http.Request, path string) *http.Request {
	return &http.Request{
		Method: r.Method, Host: "node",
		URL:    &url.URL{Path: "/v" + httputils.VersionFromContext(ctx) + path, RawQuery: r.URL.RawQuery},
		Header: http.Header{"Content-Type": r.Header["Content-Type"]},
		Body:   r.Body, ContentLength: r.ContentLength,
	}
}

// forward sends req on conn and the response to w. It closes conn.
func (rm *forwarder) forward(ctx context.Context, w http.ResponseWriter, conn net.Conn, req *http.Request) error {
	defer rm.CloseWith(ctx, conn)()
	resp, _, err := remote.RoundTrip(conn, req) //nolint:bodyclose // conn is closed
	if err != nil {
		return err
	}
	if remote.LacksRoute(resp) {
		return errNoRoute
	}
	return rm.copyResponse(w, resp)
}

// errNoRoute means that another node does not know a call.
var errNoRoute = errors.New("the other node runs an earlier version of ovnd: upgrade it")

func (rm *forwarder) copyResponse(w http.ResponseWriter, resp *http.Response) error {
	w.Header()["Content-Type"], w.Header()[statHeader] = resp.Header["Content-Type"], resp.Header[statHeader]
	w.WriteHeader(resp.StatusCode)
	out := flushing{w, http.NewResponseController(w)}
	err := out.Flush()
	if err == nil {
		_, err = io.Copy(out, resp.Body)
	}
	if err != nil && rm.Streams.Err() == nil {
		return apicore.IncompleteError{Err: err}
	}
	return nil
}

// startExec starts a command on another node, and connects the client to its streams. It closes conn.
func (rm *forwarder) startExec(ctx context.Context, w http.ResponseWriter, r *http.Request, conn net.Conn, req *http.Request) error {
	defer rm.CloseWith(context.WithoutCancel(ctx), conn)() // a client's half-close ends ctx
	var start container.ExecStartRequest
	if err := httputils.ReadJSON(r, &start); err != nil {
		return err
	}
	remote.SetJSON(req, start)
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", "tcp")
	resp, output, err := remote.RoundTrip(conn, req) //nolint:bodyclose // conn is closed
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		return rm.copyResponse(w, resp)
	}
	client, err := hijack(ctx, w, r, !start.Tty)
	if err != nil {
		return err
	}
	rm.joinStreams(client, conn, output)
	return nil
}

// joinStreams copies between a client and a command's node until the output ends. When the client's input ends, it
// half-closes the connection to the node, which ends a terminal's input. When the client disconnects, it closes that
// connection completely, which does not end a terminal's input.
func (rm *forwarder) joinStreams(client *hijacked, node net.Conn, output io.Reader) {
	ctx, cancel := context.WithCancel(rm.Streams)
	defer context.AfterFunc(rm.Streams, func() { _ = client.Close() })()
	reading := make(chan struct{})
	go func() {
		defer close(reading)
		if err := copyStream(node, client.in); err == nil && !client.gone() {
			splice.CloseWrite(node)
		}
		_, _ = io.Copy(io.Discard, client.in) // input that the command does not read
		if client.waitGone(ctx) {
			_ = node.Close()
		}
	}()
	_ = copyStream(client.Conn, output) // the client learns of a failure when it asks for the exit code
	cancel()
	_ = node.Close()
	client.finish(reading)
}
