package containerfs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/containerfs/mirror"
	"github.com/ovnd/ovnd/internal/model"
)

// This file runs package mirror in a child. Each progress function may be nil.

const (
	// childStatus is the child's descriptor for its reports.
	childStatus = childRoot + 1
	// statusInterval is the time between two reports.
	statusInterval = 250 * time.Millisecond
)

// A volumeRequest names a function of package mirror, and has its arguments.
type volumeRequest struct {
	Call                    string
	Name, As, Fingerprint   string
	Last, Durable, Headroom bool
}

// A volumeStatus is a report of the child. The last one has the results.
type volumeStatus struct {
	Progress    model.CopyProgress
	Fingerprint string
	Matches     bool
	Size        int64
	Losses      []string
}

// BackUp is [mirror.WriteTar].
func (c Child) BackUp(ctx context.Context, r *Root, name, as string, w io.Writer) error {
	_, err := c.runVolume(ctx, r, volumeRequest{Call: "WriteTar", Name: name, As: as}, nil, w, nil)
	return err
}

// Restore is [mirror.ReadTar], and may fill the disk.
func (c Child) Restore(ctx context.Context, r *Root, in io.Reader) (losses []string, err error) {
	status, err := c.runVolume(ctx, r, volumeRequest{Call: "ReadTar"}, in, nil, nil)
	return status.Losses, err
}

// Stage is [mirror.ReadTar], and leaves room for running services.
func (c Child) Stage(ctx context.Context, r *Root, in io.Reader, progress func(model.CopyProgress)) (losses []string, err error) {
	status, err := c.runVolume(ctx, r, volumeRequest{Call: "ReadTar", Headroom: true}, in, nil, progress)
	return status.Losses, err
}

// Send is [mirror.Send]. peer is a socket.
func (c Child) Send(ctx context.Context, r *Root, name string, peer *os.File, last bool, progress func(model.CopyProgress)) (fingerprint string, err error) {
	status, err := c.runVolume(ctx, r, volumeRequest{Call: "Send", Name: name, Last: last}, peer, peer, progress)
	return status.Fingerprint, err
}

// Receive is [mirror.Receive]. peer is a socket.
func (c Child) Receive(ctx context.Context, r *Root, peer *os.File, durable bool, progress func(model.CopyProgress)) error {
	_, err := c.runVolume(ctx, r, volumeRequest{Call: "Receive", Durable: durable}, peer, peer, progress)
	return err
}

// Matches is [mirror.Matches].
func (c Child) Matches(ctx context.Context, r *Root, name, fingerprint string, progress func(model.CopyProgress)) (bool, error) {
	status, err := c.runVolume(ctx, r, volumeRequest{Call: "Matches", Name: name, Fingerprint: fingerprint}, nil, nil, progress)
	return status.Matches, err
}

// CopySize is [mirror.Size].
func (c Child) CopySize(ctx context.Context, r *Root, name string, progress func(model.CopyProgress)) (int64, error) {
	status, err := c.runVolume(ctx, r, volumeRequest{Call: "Size", Name: name}, nil, nil, progress)
	return status.Size, err
}

// CheckRoom is [mirror.CheckRoom].
func (r *Root) CheckRoom(size int64) error { return mirror.CheckRoom(r.fd, size) }

func (c Child) runVolume(ctx context.Context, r *Root, q volumeRequest, in io.Reader, out io.Writer, progress func(model.CopyProgress)) (last volumeStatus, err error) {
	reports, childEnd, err := os.Pipe()
	if err != nil {
		return last, err
	}
	defer reports.Close()
	result := make(chan error, 1)
	go func() {
		defer childEnd.Close()
		result <- c.run(ctx, r, request{Volume: &q}, in, out, childEnd)
	}()
	for lines := json.NewDecoder(reports); lines.Decode(&last) == nil; {
		if progress != nil {
			progress(last.Progress)
		}
	}
	return last, <-result
}

func (q *volumeRequest) serve(r *Root, in io.Reader, out io.Writer) error {
	signal.Ignore(unix.SIGPIPE) // the error says more
	unix.Umask(0)               // most files then get their modes without another call
	var meter mirror.Meter
	var status volumeStatus
	result := make(chan error, 1)
	go func() { result <- q.call(r.fd, in, out, &meter, &status) }()
	reports := json.NewEncoder(os.NewFile(childStatus, "reports"))
	for ticks := time.Tick(statusInterval); ; {
		select {
		case <-ticks:
			_ = reports.Encode(volumeStatus{Progress: meter.Progress()}) // the last report fails too
		case err := <-result:
			status.Progress = meter.Progress()
			return cmp.Or(err, reports.Encode(status))
		}
	}
}

func (q *volumeRequest) call(root int, in io.Reader, out io.Writer, m *mirror.Meter, s *volumeStatus) (err error) {
	peer := struct {
		io.Reader
		io.Writer
	}{in, out}
	switch q.Call {
	case "WriteTar":
		err = mirror.WriteTar(root, q.Name, q.As, out)
	case "ReadTar":
		s.Losses, err = mirror.ReadTar(root, in, q.Headroom, m)
	case "Send":
		s.Fingerprint, err = mirror.Send(root, q.Name, peer, q.Last, m)
	case "Receive":
		err = mirror.Receive(root, peer, q.Durable, m)
	case "Matches":
		s.Matches, err = mirror.Matches(root, q.Name, q.Fingerprint, m)
	case "Size":
		s.Size, err = mirror.Size(root, q.Name, m)
	default:
		err = errors.New("nothing to do")
	}
	return err
}
