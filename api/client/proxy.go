package client

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/localsock"
)

// A Session is a proxy, forward or exposed program that the node serves for as
// long as the session is open.
type Session struct {
	types.ProxySession
	conn net.Conn
	body io.ReadCloser
	in   *json.Decoder
}

// OpenProxy has the node serve proxies. ctx is the session's.
func (c *Client) OpenProxy(ctx context.Context, req types.ProxyRequest) (*Session, error) {
	return c.openSession(ctx, "/ovnd/proxy", req)
}

// OpenForward has the node forward an address of its machine.
func (c *Client) OpenForward(ctx context.Context, req types.ForwardRequest) (*Session, error) {
	return c.openSession(ctx, "/ovnd/forward", req)
}

// OpenExpose makes a program of the node's machine an endpoint of a network.
func (c *Client) OpenExpose(ctx context.Context, req types.ExposeRequest) (*Session, error) {
	return c.openSession(ctx, "/ovnd/expose", req)
}

// OpenUnlisted follows the hosts that a sandbox asks for, and that its list lacks.
func (c *Client) OpenUnlisted(ctx context.Context, req types.UnlistedRequest) (*Session, error) {
	return c.openSession(ctx, "/ovnd/unlisted", req)
}

func (c *Client) openSession(ctx context.Context, path string, body any) (*Session, error) {
	var conn net.Conn
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { conn = got.Conn }})
	answer, err := c.open(ctx, path, body)
	if err != nil {
		return nil, err
	}
	s := &Session{conn: conn, body: answer, in: json.NewDecoder(answer)}
	if err := s.in.Decode(&s.ProxySession); err != nil {
		_ = answer.Close() // nothing was written to it
		return nil, fmt.Errorf("answer to %s: %w", path, err)
	}
	return s, nil
}

// open posts a request whose answer goes on until ctx ends or the answer is closed.
func (c *Client) open(ctx context.Context, path string, body any) (io.ReadCloser, error) {
	resp, err := c.post(ctx, path, body) //nolint:bodyclose // the caller does
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// post posts a request, and returns the answer unless that is an error.
func (c *Client) post(ctx context.Context, path string, body any) (*http.Response, error) {
	b, err := json.Marshal(body)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://ovnd"+path, bytes.NewReader(b))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Close = true // a session may half-close its connection
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.dialError(err)
	}
	if resp.StatusCode != http.StatusOK {
		defer func() { _ = resp.Body.Close() }() // nothing was written to it
		return nil, answerError(resp, io.LimitReader(resp.Body, maxAnswer))
	}
	return resp, nil
}

// Wait returns when the session has ended: nil if its context has ended, else the reason.
// Until then it calls notice with the node's messages.
func (s *Session) Wait(ctx context.Context, notice func(string)) error {
	for {
		var event types.ProxyEvent
		err := s.in.Decode(&event)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return errors.New("the node has stopped")
		case event.Error != "":
			return errors.New(event.Error)
		}
		notice(event.Notice)
	}
}

// Finish asks the node to end the session. [Session.Wait] returns after the node's last message. The caller still calls Close.
func (s *Session) Finish() error {
	if conn, ok := s.conn.(interface{ CloseWrite() error }); ok {
		return conn.CloseWrite()
	}
	return s.Close()
}

// Close ends the session.
func (s *Session) Close() error { return s.body.Close() }

// Env returns how programs use the node's own proxy.
func (c *Client) Env(ctx context.Context) (types.ProxyEnv, error) {
	return call[types.ProxyEnv](ctx, c, http.MethodGet, "/ovnd/env", nil)
}

// StartOwnProxy starts the proxy of `up --proxy` on a running node that has none. It lasts until the node
// stops.
func (c *Client) StartOwnProxy(ctx context.Context, req types.ProxyRequest) (types.ProxyEnv, error) {
	return call[types.ProxyEnv](ctx, c, http.MethodPost, "/ovnd/env", req)
}

// Connect returns a connection from the node to a name and port on a network. CloseWrite
// closes one direction.
func (c *Client) Connect(ctx context.Context, body types.ConnectRequest) (*Stream, error) {
	b, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	conn, err := c.dial(ctx)
	if err != nil {
		return nil, c.dialError(err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	s, err := upgrade(conn, b)
	if err != nil {
		_ = conn.Close() // nothing was written that matters
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		return nil, err
	}
	return s, nil
}

// upgrade asks for a connection and reads the answer.
func upgrade(conn net.Conn, body []byte) (*Stream, error) {
	req, err := http.NewRequest(http.MethodPost, "http://ovnd/ovnd/connect", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", "tcp")
	if err := req.Write(conn); err != nil {
		return nil, err
	}
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, req)
	if err != nil {
		return nil, fmt.Errorf("answer to /ovnd/connect: %w", err)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		defer func() { _ = resp.Body.Close() }() // likewise
		return nil, answerError(resp, io.LimitReader(resp.Body, maxAnswer))
	}
	socket, _ := conn.(*net.UnixConn)
	if resp.Header.Get(localsock.ChunkedHeader) != "" {
		conn = localsock.NewChunked(conn, in)
		in = bufio.NewReader(conn)
	}
	return &Stream{UnixConn: socket, conn: conn, in: in, answer: resp}, nil
}
