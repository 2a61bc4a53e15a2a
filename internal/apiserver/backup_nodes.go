package apiserver

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
)

// The routes by which a manager gets the volumes of another node. Both take a list of names.
const (
	volumeListPath  = "/ovnd/backup/volumes"
	volumeFilesPath = "/ovnd/backup/files"
)

const (
	// MaxNodeVolumes limits the names in a request for another node's volumes.
	MaxNodeVolumes = 1000
	// volumeListTimeout limits the wait for the lists of all nodes.
	volumeListTimeout = 30 * time.Second
	// stallTimeout ends a copy that makes no progress, because containers are paused meanwhile.
	stallTimeout = 2 * time.Minute
)

var errStalled = fmt.Errorf("the copy has made no progress for %v", stallTimeout)

// A VolumeList has the volumes that a node gives to a manager's backup.
type VolumeList struct {
	Volumes []string // the named volumes that tasks of services have used
	Absent  []string // those in the manager's request that do not exist, or have no files of their own
	Exact   bool     `json:",omitempty"` // always set, or a manager of 0.12 would warn that the archives lack attributes
	Err     error    `json:"-"`          // why a node has sent no list; its text calls the node "it"
}

// A VolumeSource gives the volumes of services to the managers.
type VolumeSource interface {
	// ServiceVolumes lists them, and looks the expected ones up.
	ServiceVolumes(expected []string) (VolumeList, error)
	// SendVolumes writes some of them to w. Paused containers continue when ctx ends, even if w blocks.
	SendVolumes(ctx context.Context, names []string, pause bool, w io.Writer) error
}

// NodeVolumes are the volumes of other nodes, each of which is a [VolumeSource]. All their answers are untrusted.
type NodeVolumes interface {
	// List returns a list for each node.
	List(ctx context.Context, nodes []swarm.Node, expected []string) []VolumeList
	// Fetch passes read what the node's SendVolumes writes.
	Fetch(ctx context.Context, node *swarm.Node, names []string, pause bool, read func(io.Reader) error) error
}

// A backupServer answers a manager's nodeVolumes.
type backupServer struct {
	streams context.Context
	source  VolumeSource
	audit   *audit
}

func (s backupServer) list(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	names, err := volumeNames(r)
	if err != nil {
		return err
	}
	s.audit.record(ctx, "list volumes", "")
	list, err := s.source.ServiceVolumes(names)
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, list)
}

func (s backupServer) files(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	names, err := volumeNames(r)
	if err != nil {
		return err
	}
	pause := httputils.BoolValue(r, "pause")
	s.audit.record(ctx, "backup", "", "volumes", strings.Join(names, ","), "pause", pause)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.streams, func() { cancel(nil) })()
	return sendFiles(w, "application/gzip", func(to io.Writer) error {
		return s.source.SendVolumes(ctx, names, pause, watchedWriter{flushingWriter{to, w}, cancel})
	})
}

// A flushingWriter sends each write of a response at once, so that the manager notices a short one.
type flushingWriter struct {
	to       io.Writer
	response http.ResponseWriter
}

func (w flushingWriter) Write(b []byte) (int, error) {
	n, err := w.to.Write(b)
	_ = http.NewResponseController(w.response).Flush() // the next write fails too
	return n, err
}

func volumeNames(r *http.Request) ([]string, error) {
	names := strings.Fields(r.URL.Query().Get("names"))
	if len(names) > MaxNodeVolumes {
		return nil, invalid("a request can name at most %d volumes, not %d", MaxNodeVolumes, len(names))
	}
	return names, nil
}

// nodeVolumes implements NodeVolumes by the managers' channel.
type nodeVolumes struct{ rm *remote.Client }

func (v nodeVolumes) List(ctx context.Context, nodes []swarm.Node, expected []string) []VolumeList {
	query := url.Values{"names": {strings.Join(expected[:min(len(expected), MaxNodeVolumes)], " ")}}
	lists := make([]VolumeList, len(nodes))
	for i, a := range remote.Ask[VolumeList](ctx, v.rm, nodes, url.URL{Path: volumeListPath, RawQuery: query.Encode()}, volumeListTimeout, remote.MaxAnswer) {
		if lists[i].Err = a.Err; a.Err == nil {
			lists[i] = *a.Value
		}
	}
	return lists
}

func (v nodeVolumes) Fetch(ctx context.Context, node *swarm.Node, names []string, pause bool, read func(io.Reader) error) error {
	query := url.Values{"names": {strings.Join(names, " ")}}
	if pause {
		query.Set("pause", "1")
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	untilHeader := cancelIfStalled(cancel)
	defer untilHeader.Stop()
	return v.rm.Get(ctx, node, url.URL{Path: volumeFilesPath, RawQuery: query.Encode()}, func(body io.Reader) error {
		untilHeader.Stop()
		return read(watchedReader{body, cancel})
	})
}

func cancelIfStalled(cancel context.CancelCauseFunc) *time.Timer {
	return time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
}

// A watchedReader cancels a context if one call takes stallTimeout.
type watchedReader struct {
	from   io.Reader
	cancel context.CancelCauseFunc
}

func (r watchedReader) Read(b []byte) (int, error) {
	defer cancelIfStalled(r.cancel).Stop()
	return r.from.Read(b)
}

// A watchedWriter cancels a context if one call takes stallTimeout.
type watchedWriter struct {
	to     io.Writer
	cancel context.CancelCauseFunc
}

func (w watchedWriter) Write(b []byte) (int, error) {
	defer cancelIfStalled(w.cancel).Stop()
	return w.to.Write(b)
}
