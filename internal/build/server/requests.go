package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/moby/moby/v2/errdefs"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// An upload is a context that comes by a request of its own: the CLI of Docker 20.10 sends its standard input that way.
type upload struct {
	archive io.Reader
	read    chan struct{} // closed when the build no longer uses archive
}

// postUpload passes a context to a build. The build's own request reports a bad archive.
func (s *Server) postUpload(ctx context.Context, buildID string, archive io.Reader) error {
	x, release := s.exchangeOf(buildID)
	defer release()
	u := upload{archive, make(chan struct{})}
	select {
	case x.uploads <- u:
		<-u.read
		return nil
	case <-time.After(clientTimeout):
		return errdefs.NotFound(fmt.Errorf("no such build: %s", buildID))
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// takeUpload gives a job the context of postUpload.
func (x *exchange) takeUpload(ctx context.Context, job *build.Job) error {
	select {
	case u := <-x.uploads:
		defer close(u.read)
		return job.UnpackContext(u.archive)
	case <-time.After(clientTimeout):
		return errors.New("the client has not sent the build context")
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// postCancel ends a build of POST /build. After Ctrl-C the CLI of Docker 20.10 waits for that end.
func (s *Server) postCancel(_ context.Context, _ http.ResponseWriter, r *http.Request) error {
	x, release := s.exchangeOf(r.URL.Query().Get("id"))
	defer release()
	wakeup.Signal(x.cancelled)
	return nil
}

// cancellable returns a context that postCancel ends.
func (x *exchange) cancellable(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	go func() {
		select {
		case <-x.cancelled:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}
