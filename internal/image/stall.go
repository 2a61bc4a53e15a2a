package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"
)

// stallTimeout ends a request during which no data is sent or received.
const stallTimeout = 30 * time.Second

var errStalled = fmt.Errorf("no data sent or received for %s", stallTimeout)

// A watchdog cancels one request if it stalls: in its upload, before the response, or in the response's body.
type watchdog struct {
	ctx          context.Context
	cancel       context.CancelCauseFunc
	timer        *time.Timer
	uploadFailed atomic.Bool // the request's body could not be read, which is no fault of the network
}

// watch returns a copy of r that ends if it stalls. The caller passes the result to finish.
func watch(r *http.Request, next http.RoundTripper) (*http.Request, *watchdog) {
	w := &watchdog{}
	w.ctx, w.cancel = context.WithCancelCause(r.Context())
	w.timer = time.AfterFunc(stallTimeout, func() {
		// A router that has forgotten this connection has forgotten the idle ones, too.
		(&http.Client{Transport: next}).CloseIdleConnections()
		w.cancel(errStalled)
	})
	r = r.WithContext(w.ctx)
	if r.Body != nil && r.Body != http.NoBody {
		r.Body, r.GetBody = watchedUpload{r.Body, w}, nil // a second body would not be watched
	}
	return r, w
}

// finish takes the result of the request. It goes on to watch the body, whose errors are transient.
func (w *watchdog) finish(resp *http.Response, err error) (*http.Response, error) {
	w.timer.Stop()
	if err != nil {
		defer w.cancel(nil)
		return nil, w.explain(err)
	}
	resp.Body = watchedDownload{resp.Body, w}
	return resp, nil
}

// explain returns errStalled in place of the error that the watchdog has caused.
func (w *watchdog) explain(err error) error {
	if errors.Is(context.Cause(w.ctx), errStalled) {
		return errStalled
	}
	return err
}

type watchedUpload struct {
	io.ReadCloser
	*watchdog
}

func (u watchedUpload) Read(b []byte) (int, error) {
	u.timer.Reset(stallTimeout)
	n, err := u.ReadCloser.Read(b)
	if err != nil && !errors.Is(err, io.EOF) {
		u.uploadFailed.Store(true)
	}
	return n, err
}

type watchedDownload struct {
	io.ReadCloser
	*watchdog
}

func (d watchedDownload) Read(b []byte) (int, error) {
	d.timer.Reset(stallTimeout)
	defer d.timer.Stop() // a slow disk is no stall
	n, err := d.ReadCloser.Read(b)
	if err == nil {
		return n, nil
	}
	// A server may end the body when the watchdog closes the connection, so that EOF is a stall too.
	if err = d.explain(err); err != io.EOF { //nolint:errorlint // only the bare EOF is the body's end
		err = &transientError{error: err}
	}
	return n, err
}

func (d watchedDownload) Close() error {
	defer d.cancel(nil)
	return d.ReadCloser.Close()
}
