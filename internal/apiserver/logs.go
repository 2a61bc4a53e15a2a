package apiserver

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/pkg/stdcopy"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/v2/daemon/server/router"
	swarmrouter "github.com/moby/moby/v2/daemon/server/router/swarm"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/delayflush"
)

// logTime is RFC 3339 with all nine decimals, so that the lines align.
const logTime = "2006-01-02T15:04:05.000000000Z07:00"

// logPrefix says what is written in front of each line of a log.
type logPrefix struct{ timestamps, details bool }

// append appends the prefix of l to buf. In place of the details, which Docker takes from
// options of its log drivers, there is only the space that follows them.
func (p logPrefix) append(buf []byte, l model.LogLine) []byte {
	if p.timestamps {
		buf = append(l.Time.UTC().AppendFormat(buf, logTime), ' ')
	}
	if p.details {
		buf = append(buf, ' ')
	}
	return buf
}

// logs sends a container's log. After the first byte it can report errors only in the
// stream.
func (a *containerAPI) logs(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	opts, prefix, err := parseLogs(r, time.Now())
	if err != nil {
		return err
	}
	c, err := a.findLogged(vars["name"])
	if err != nil {
		return err
	}
	ctx, cancel := a.streamContext(ctx)
	defer cancel()
	w.Header().Set("Content-Type", streamType(ctx, !c.TTY))
	w.WriteHeader(http.StatusOK)
	flush := http.NewResponseController(w).Flush
	if flush() != nil {
		return nil // the client has disconnected
	}
	if !opts.Follow {
		a.copyLogs(ctx, c, opts, prefix, w)
		return nil
	}
	out := delayflush.New(w, flush)
	defer out.Flush()
	a.copyLogs(ctx, c, opts, prefix, out)
	return nil
}

// SwarmRoutes serves /swarm, /nodes, /services, /tasks, /secrets and /configs with moby's router. It delays the flushes
// of logs, which moby would flush after each line.
func SwarmRoutes(backend swarmrouter.Backend) (list []router.Route) {
	for _, route := range swarmrouter.NewRouter(backend).Routes() {
		if serve := route.Handler(); strings.HasSuffix(route.Path(), "/logs") {
			route = router.NewGetRoute(route.Path(), func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
				out := delayflush.New(w, http.NewResponseController(w).Flush)
				defer out.Flush()
				return serve(ctx, delayedResponse{w, out}, r, vars)
			})
		}
		list = append(list, route)
	}
	return list
}

// A delayedResponse is a response that flushes by itself.
type delayedResponse struct {
	http.ResponseWriter
	body *delayflush.Writer
}

func (d delayedResponse) Write(p []byte) (int, error) { return d.body.Write(p) }

// WriteHeader sends the header without waiting for the first line.
func (d delayedResponse) WriteHeader(status int) {
	d.ResponseWriter.WriteHeader(status)
	_ = http.NewResponseController(d.ResponseWriter).Flush() // the next write fails too
}

// findLogged is find, but fails for a container without a log.
func (a *containerAPI) findLogged(term string) (model.Container, error) {
	c, err := a.find(term)
	switch {
	case err != nil || c.LogPath != "":
	case c.Stored != nil:
		err = cerrdefs.ErrNotImplemented.WithMessage("configured logging driver does not support reading")
	default:
		err = cerrdefs.ErrNotImplemented.WithMessage("container " + c.Name + " has no log: a process of `ovnd run` writes to its own terminal")
	}
	return c, err
}

// copyLogs writes a container's log to w, framed unless the container has a
// TTY.
func (a *containerAPI) copyLogs(ctx context.Context, c model.Container, opts model.LogOptions, prefix logPrefix, w io.Writer) {
	m := &multiplexer{w: w}
	var buf []byte
	err := a.backend.ContainerLogs(ctx, c.ID, opts, func(l model.LogLine) error {
		wanted := opts.Stdout
		if l.Stderr {
			wanted = opts.Stderr
		}
		if !wanted {
			return nil
		}
		buf = append(prefix.append(buf[:0], l), l.Data...)
		stream := stdcopy.Stdout
		if l.Stderr {
			stream = stdcopy.Stderr
		}
		var err error
		if c.TTY {
			_, err = w.Write(buf)
		} else {
			err = m.frame(stream, buf)
		}
		return err
	})
	if err == nil || ctx.Err() != nil {
		return
	}
	text := fmt.Sprintf("Error grabbing logs: %v\n", err)
	if c.TTY {
		_, _ = io.WriteString(w, text) // it fails if the client has disconnected
	} else {
		_ = m.frame(stdcopy.Systemerr, []byte(text)) // it fails if the client has disconnected
	}
}

// parseLogs reads the query of a request for logs.
func parseLogs(r *http.Request, now time.Time) (opts model.LogOptions, prefix logPrefix, err error) {
	query := r.URL.Query()
	opts = model.LogOptions{
		Stdout: isTrue(query.Get("stdout")), Stderr: isTrue(query.Get("stderr")),
		Follow: isTrue(query.Get("follow")), Tail: parseTail(query.Get("tail")),
	}
	if !opts.Stdout && !opts.Stderr {
		return opts, prefix, invalid("Bad parameters: you must choose at least one stream")
	}
	for _, p := range []struct {
		name string
		dst  *time.Time
	}{{"since", &opts.Since}, {"until", &opts.Until}} {
		if s := query.Get(p.name); s != "" && s != "0" {
			if *p.dst, err = parseTime(s, now); err != nil {
				return opts, prefix, invalid("invalid value for %q: %w", p.name, err)
			}
		}
	}
	return opts, logPrefix{timestamps: isTrue(query.Get("timestamps")), details: isTrue(query.Get("details"))}, nil
}

// parseTail reads a number of lines. As in Docker, anything that is not a number means
// all.
func parseTail(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil || n < 0 {
		return -1
	}
	return n
}

// attach sends a container's new output and, with logs=1, its earlier output first. It
// reads both from the container's log. It discards the client's input, since the
// container's standard input is closed.
func (a *containerAPI) attach(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	query := r.URL.Query()
	if c, err := a.find(vars["name"]); err == nil && c.Stored != nil {
		return a.attachStored(ctx, w, r, c)
	}
	c, err := a.findLogged(vars["name"])
	if err != nil {
		return err
	}
	opts := model.LogOptions{Stdout: isTrue(query.Get("stdout")), Stderr: isTrue(query.Get("stderr")), Follow: isTrue(query.Get("stream"))}
	if isTrue(query.Get("logs")) {
		opts.Tail = -1
	}
	conn, err := hijack(ctx, w, r, !c.TTY)
	if err != nil {
		return err
	}
	a.execs.spawn(func() { a.serveAttach(c, opts, conn) })
	return nil
}

func (a *containerAPI) serveAttach(c model.Container, opts model.LogOptions, conn *hijacked) {
	a.events.Publish(model.ContainerEvent(c, events.ActionAttach, nil))
	ctx, cancel := context.WithCancel(a.execs.ctx)
	reading := make(chan struct{})
	go func() {
		defer close(reading)
		_, _ = io.Copy(io.Discard, conn.in) // the container has no input
		if conn.waitGone(ctx) {
			cancel()
		}
	}()
	a.copyLogs(ctx, c, opts, logPrefix{}, conn)
	cancel()
	conn.finish(reading)
}
