package apiserver

import (
	"cmp"
	"context"
	"io"
	"net/http"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
)

// maxSnaplen is the largest useful [types.CaptureRequest.Snaplen], as in tcpdump.
const maxSnaplen = 262144

// A CaptureBackend copies packets of the data plane.
type CaptureBackend interface {
	// Capture checks the request and returns a function that writes the capture to w
	// until ctx ends, which is not an error. The caller must call the function.
	Capture(req types.CaptureRequest) (write func(ctx context.Context, w io.Writer) error, err error)
}

const capturePath = "/ovnd/capture"

// CaptureRoutes serves /ovnd/capture. A manager passes the capture of another node's task on to that node.
func (s *Server) CaptureRoutes(backend CaptureBackend, others *remote.Client) []router.Route {
	rm := &forwarder{others, s.containers}
	return []router.Route{router.NewPostRoute(capturePath, func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		req, err := readCapture(r)
		if err != nil {
			return err
		}
		notHere := sendCapture(ctx, s.streams, w, backend, req)
		if !cerrdefs.IsNotFound(notHere) {
			return notHere
		}
		conn, err := rm.dialTask(ctx, req.Target)
		if conn == nil {
			return cmp.Or(err, notHere)
		}
		req.Target = conn.task
		out := passOn(ctx, r, capturePath)
		remote.SetJSON(out, req)
		return rm.forward(ctx, w, conn, out)
	})}
}

func readCapture(r *http.Request) (req types.CaptureRequest, err error) {
	if err := httputils.ReadJSON(r, &req); err != nil {
		return req, err
	}
	if req.Snaplen < 0 || req.Snaplen > maxSnaplen {
		return req, invalid("invalid Snaplen (%d): it must be from 0 to %d", req.Snaplen, maxSnaplen)
	}
	req.Snaplen = cmp.Or(req.Snaplen, maxSnaplen)
	return req, nil
}

// sendCapture sends packets until ctx or streams ends. After an error it has sent nothing.
func sendCapture(ctx, streams context.Context, w http.ResponseWriter, backend CaptureBackend, req types.CaptureRequest) error {
	write, err := backend.Capture(req)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(streams, cancel)()
	w.Header().Set("Content-Type", "application/x-pcapng")
	w.WriteHeader(http.StatusOK)
	_ = write(ctx, flushing{w, http.NewResponseController(w)}) // the status is sent already
	return nil
}

// flushing sends each write at once.
type flushing struct {
	io.Writer
	*http.ResponseController
}

func (f flushing) Write(b []byte) (int, error) {
	n, err := f.Writer.Write(b)
	if err != nil {
		return n, err
	}
	return n, f.Flush()
}
