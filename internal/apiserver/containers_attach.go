package apiserver

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/term"
	"golang.org/x/net/websocket"

	"github.com/ovnd/ovnd/internal/model"
)

// attachOptions are the options of a request to attach to a container.
type attachOptions struct {
	logs, stream          bool // earlier output, new output
	stdin, stdout, stderr bool
	detachKeys            []byte
}

func parseAttach(r *http.Request) (o attachOptions, err error) {
	query := r.URL.Query()
	o = attachOptions{
		logs: isTrue(query.Get("logs")), stream: isTrue(query.Get("stream")),
		stdin: isTrue(query.Get("stdin")), stdout: isTrue(query.Get("stdout")), stderr: isTrue(query.Get("stderr")),
	}
	keys := query.Get("detachKeys")
	if o.detachKeys, err = term.ToBytes(cmp.Or(keys, "ctrl-p,ctrl-q")); err != nil {
		return o, invalid("Invalid escape keys (%s) provided", keys)
	}
	return o, nil
}

// attachStored connects a client to the streams of a stored container.
func (a *containerAPI) attachStored(ctx context.Context, w http.ResponseWriter, r *http.Request, c model.Container) error {
	o, err := parseAttach(r)
	if err != nil {
		return err
	}
	streams, err := a.stored.AttachContainer(c.ID)
	if err != nil {
		return err
	}
	conn, err := hijack(ctx, w, r, !c.TTY)
	if err != nil {
		return errors.Join(err, streams.Close())
	}
	a.execs.spawn(func() { a.serveStreams(c, o, streams, conn, !c.TTY) })
	return nil
}

// attachWebsocket is attach for browsers. It sends the output without frames.
func (a *containerAPI) attachWebsocket(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	o, err := parseAttach(r)
	if err != nil {
		return err
	}
	if versions.LessThan(httputils.VersionFromContext(ctx), "1.42") {
		o.stdin, o.stdout, o.stderr = true, true, true
	}
	c, err := a.findStored(vars["name"], "attached to by websocket")
	if err != nil {
		return err
	}
	streams, err := a.stored.AttachContainer(c.ID)
	if err != nil {
		return err
	}
	server := websocket.Server{Handler: func(conn *websocket.Conn) {
		conn.PayloadType = websocket.BinaryFrame
		a.serveStreams(c, o, streams, &hijacked{Conn: conn, in: conn}, false)
	}}
	server.ServeHTTP(w, r)
	return streams.Close()
}

// serveStreams connects a client to the command's streams until the command ends or the
// client detaches or disconnects.
func (a *containerAPI) serveStreams(c model.Container, o attachOptions, s ContainerStreams, conn *hijacked, multiplexed bool) {
	a.events.Publish(model.ContainerEvent(c, events.ActionAttach, nil))
	ctx, cancel := context.WithCancel(a.execs.ctx)
	defer cancel()
	defer s.Close() //nolint:errcheck // all output was sent, or the client has disconnected
	if o.logs && c.LogPath != "" {
		a.copyLogs(ctx, c, model.LogOptions{Stdout: o.stdout, Stderr: o.stderr, Tail: -1}, logPrefix{}, conn)
	}
	reading := make(chan struct{})
	if !o.stream {
		_ = s.Close() // unread output would block the command
		go func() {
			defer close(reading)
			_, _ = io.Copy(io.Discard, conn.in)
		}()
		conn.finish(reading)
		return
	}
	go func() {
		defer close(reading)
		if a.copyInput(ctx, c, o, s, conn) {
			a.events.Publish(model.ContainerEvent(c, events.ActionDetach, nil))
		}
		_ = s.Close() // ends the output below
	}()
	stdout, stderr := outputs(conn, multiplexed)
	var all sync.WaitGroup
	for _, one := range []struct {
		wanted bool
		from   io.Reader
		to     io.Writer
	}{{o.stdout, s.Stdout(), stdout}, {o.stderr, s.Stderr(), stderr}} {
		if one.from == nil {
			continue
		}
		all.Go(func() {
			if one.wanted {
				_ = copyStream(one.to, one.from) // it fails when the client has disconnected
			}
			_, _ = io.Copy(io.Discard, one.from)
		})
	}
	all.Wait()
	cancel()
	conn.finish(reading)
}

// copyInput copies the client's input until the client detaches, which it reports, or
// disconnects.
func (a *containerAPI) copyInput(ctx context.Context, c model.Container, o attachOptions, s ContainerStreams, conn *hijacked) (detached bool) {
	if stdin := s.Stdin(); o.stdin && stdin != nil {
		in := conn.in
		if c.TTY {
			in = term.NewEscapeProxy(in, o.detachKeys)
		}
		err := copyStream(stdin, in)
		if _, ok := errors.AsType[term.EscapeError](err); ok {
			return true
		}
		if !c.TTY && !conn.gone() {
			_ = stdin.Close() // the command may have ended
		}
	}
	_, _ = io.Copy(io.Discard, conn.in) // waitGone tells how the connection ends
	if _, ok := conn.Conn.(*websocket.Conn); ok {
		return false // the client closed its sending side only
	}
	conn.waitGone(ctx)
	return false
}

// removeLink removes a link, /PARENT/ALIAS: the name ALIAS by which one container finds
// another.
func (a *containerAPI) removeLink(w http.ResponseWriter, name string) error {
	parent, alias, ok := strings.Cut(strings.TrimPrefix(name, "/"), "/")
	if !ok {
		return invalid("Conflict, cannot remove the default link name of the container")
	}
	c, err := a.findStored(parent, "updated")
	if err != nil {
		return err
	}
	if err := a.stored.RemoveLink(c.ID, alias); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}
