// Package client makes ovnd's own API calls, those of api/types, to a node or
// guest. Docker's calls are made with moby's client on the same socket.
package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"strings"
	"syscall"

	"github.com/containerd/errdefs/pkg/errhttp"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// maxAnswer bounds an answer's body, in bytes: a network of 65,536 endpoints
// is about half of it.
const maxAnswer = 64 << 20

// ErrNoNode means that no process listens on the socket: the node is not running.
var ErrNoNode = errors.New("no node is running here: start one with `ovnd up`")

// ErrUnknownCall means that the API lacks a call: it is that of a guest, or of a node of the previous release.
// Such an error is also of the class "not found".
var ErrUnknownCall = errors.New("the node does not know this call")

// A Dialer opens a connection to a node's API.
type Dialer = func(context.Context) (net.Conn, error)

// Client makes calls to one node. [New] returns one. It is safe for concurrent use.
type Client struct {
	http   *http.Client
	dial   Dialer
	socket string // empty for a client of NewWithDialer
}

// New returns a client of the node at host, "unix://" and the path of its
// socket. It does not connect yet.
func New(host string) (*Client, error) {
	socket, ok := strings.CutPrefix(host, "unix://")
	if !ok || socket == "" {
		return nil, fmt.Errorf("host %q: a node listens on a unix socket: want unix:///path/to/ovnd.sock", host)
	}
	c := NewWithDialer(func(ctx context.Context) (net.Conn, error) { return localsock.Dial(ctx, socket) })
	c.socket = socket
	return c, nil
}

// NewWithDialer returns a client that opens its connections with dial, for example through ssh. For
// [Stream.CloseWrite] they need a method of that name.
func NewWithDialer(dial Dialer) *Client {
	c := &Client{dial: dial}
	c.http = &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return c.dial(ctx) },
	}}
	return c
}

// WrapDialer replaces the function that opens the client's connections by what wrap makes of it. Call it before the
// first request.
func (c *Client) WrapDialer(wrap func(Dialer) Dialer) { c.dial = wrap(c.dial) }

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Attach requests addresses for a sandbox that is about to start.
func (c *Client) Attach(ctx context.Context, req types.AttachRequest) (types.AttachResponse, error) {
	return call[types.AttachResponse](ctx, c, http.MethodPost, "/ovnd/attach", req)
}

// Release releases the addresses of an attached sandbox that does not start.
func (c *Client) Release(ctx context.Context, req types.ReleaseRequest) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/ovnd/release", req)
	return err
}

// Status describes the node.
func (c *Client) Status(ctx context.Context) (types.Status, error) {
	return report[types.Status](ctx, c, http.MethodGet, "/ovnd/status", nil)
}

// Down stops the node. It returns when the node has begun to stop; the stop is complete
// when the process in the response has ended.
func (c *Client) Down(ctx context.Context) (types.DownResponse, error) {
	return call[types.DownResponse](ctx, c, http.MethodPost, "/ovnd/down", nil)
}

// HandOver makes another manager the leader, if the node is the leader.
func (c *Client) HandOver(ctx context.Context) (types.HandOverResponse, error) {
	return call[types.HandOverResponse](ctx, c, http.MethodPost, "/ovnd/handover", nil)
}

// CheckStack returns the reasons why a manager would refuse a stack's networks and services. It changes nothing.
func (c *Client) CheckStack(ctx context.Context, request types.StackCheck) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/ovnd/stack/check", request)
	return err
}

// ReserveAddresses keeps addresses free for the services of a stack that is being deployed.
func (c *Client) ReserveAddresses(ctx context.Context, r types.Reservation) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/ovnd/stack/reserve", r)
	return err
}

// call makes one request and decodes its answer. Errors that the node answers
// with have their class of containerd/errdefs and the node's own words.
func call[T any](ctx context.Context, c *Client, method, path string, body any) (answer T, err error) {
	err = c.decodeCall(ctx, method, path, body, &answer)
	return answer, err
}

// decodeCall is the body of call. It is not generic, so the program has it once, and not for each type of answer.
func (c *Client) decodeCall(ctx context.Context, method, path string, body, answer any) error {
	var reader io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		reader = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://ovnd"+path, reader)
	if err != nil {
		return err
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return c.dialError(err)
	}
	defer func() { _ = resp.Body.Close() }() // nothing was written to it
	content := io.LimitReader(resp.Body, maxAnswer)
	if resp.StatusCode >= http.StatusBadRequest {
		return answerError(resp, content)
	}
	_, wantsNothing := answer.(*struct{})
	if resp.StatusCode == http.StatusNoContent || method == http.MethodDelete && wantsNothing {
		return nil
	}
	if err := json.NewDecoder(content).Decode(answer); err != nil {
		return fmt.Errorf("answer to %s %s: %w", method, path, err)
	}
	return nil
}

// report is call for an answer that people read. Other nodes and guests choose some of its texts, so it
// removes control characters.
func report[T any](ctx context.Context, c *Client, method, path string, body any) (T, error) {
	answer, err := call[T](ctx, c, method, path, body)
	printable.Fields(&answer)
	return answer, err
}

// dialError explains the errors that a missing node and a foreign one cause.
func (c *Client) dialError(err error) error {
	switch {
	case c.socket == "":
		if inner, ok := errors.AsType[*url.Error](err); ok {
			return inner.Err // without the made-up URL
		}
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%w (no process listens on %s)", ErrNoNode, c.socket)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("no permission to use the node's socket %s: it belongs to another user", c.socket)
	}
	return err
}

func answerError(resp *http.Response, content io.Reader) error {
	var body struct{ Message string }
	message := resp.Status
	if json.NewDecoder(content).Decode(&body) == nil && body.Message != "" {
		message = body.Message
	}
	class := errhttp.ToNative(resp.StatusCode)
	// In all versions each route sets this header, also for an object that is not found.
	if resp.StatusCode == http.StatusNotFound && resp.Header.Get("Api-Version") == "" {
		class = errors.Join(class, ErrUnknownCall)
	}
	return statusError{message: message, class: class}
}

// statusError has the words of the node and the class of its status.
type statusError struct {
	message string
	class   error
}

func (e statusError) Error() string { return "Error response from daemon: " + e.message }
func (e statusError) Unwrap() error { return e.class }
