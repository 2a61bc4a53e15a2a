package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/internal/jsonfile"
	"github.com/ovnd/ovnd/sandbox"
)

// A record is the node's data about a sandbox. It is saved, so that the next run of the
// node can take the sandbox over.
type record struct {
	Spec       sandbox.Spec // without its Interfaces: see fullSpec
	interfaces []*networkInterface
	Created    time.Time
	Init       process     // zero until it has connected
	Task       *taskRecord // nil: the sandbox belongs to `ovnd run`
	// elsewhere is set if the devices are in a namespace that ovnd did not create.
	elsewhere bool
}

// fullSpec returns the sandbox's spec with its interfaces.
func (r *record) fullSpec() sandbox.Spec {
	spec := r.Spec
	spec.Interfaces = make([]sandbox.Interface, 0, len(r.interfaces))
	for _, in := range r.interfaces {
		if !in.late {
			spec.Interfaces = append(spec.Interfaces, in.Interface)
		}
	}
	return spec
}

// attachments returns the interfaces on networks of the swarm, which excludes
// the gateway bridge.
func (r *record) attachments() []*networkInterface {
	list := make([]*networkInterface, 0, len(r.interfaces))
	for _, in := range r.interfaces {
		if in.attachment != nil {
			list = append(list, in)
		}
	}
	return list
}

// gateway returns the address by which the sandbox reaches the outside, or the zero Addr.
func (r *record) gateway() netip.Addr {
	for _, in := range r.interfaces {
		if in.attachment == nil {
			return in.Gateway
		}
	}
	return netip.Addr{}
}

// bridgeAddr returns the sandbox's address on the gateway bridge, or the zero
// Addr if it is not on it.
func (r *record) bridgeAddr() netip.Addr {
	for _, in := range r.interfaces {
		if in.attachment == nil {
			return in.Addrs[0].Addr()
		}
	}
	return netip.Addr{}
}

// A savedRecord is the file format of a record.
type savedRecord struct {
	Spec        sandbox.Spec
	Attachments []attachment // in the order of Spec.Interfaces
	Bridge      netip.Addr   // its interface is the last one; zero: not on the gateway bridge
	Created     time.Time
	Init        process     `json:",omitzero"`
	Task        *taskRecord `json:",omitempty"`
}

func (r *record) saved() savedRecord {
	out := savedRecord{Spec: r.fullSpec(), Bridge: r.bridgeAddr(), Created: r.Created, Init: r.Init, Task: r.Task}
	for _, in := range r.attachments() {
		if !in.late {
			out.Attachments = append(out.Attachments, *in.attachment)
		}
	}
	return out
}

func (s *savedRecord) record() (record, error) {
	rec := record{Spec: s.Spec, Created: s.Created, Init: s.Init, Task: s.Task}
	rec.Spec.Interfaces = nil
	want := len(s.Attachments)
	if s.Bridge.IsValid() {
		want++
	}
	if want != len(s.Spec.Interfaces) {
		return rec, fmt.Errorf("%d interfaces, want %d", len(s.Spec.Interfaces), want)
	}
	for i, in := range s.Spec.Interfaces {
		if len(in.Addrs) == 0 {
			return rec, fmt.Errorf("interface %q has no address", in.Name)
		}
		next := &networkInterface{Interface: in}
		if i < len(s.Attachments) {
			next.attachment = &s.Attachments[i]
		}
		rec.interfaces = append(rec.interfaces, next)
	}
	return rec, nil
}

// recordFiles stores records in a folder, one file for each sandbox. The files have
// mode 0600: the token in a file is enough to impersonate the sandbox. Task logs are in
// the subfolder logs.
type recordFiles struct{ dir string }

func (f recordFiles) path(id string) string { return filepath.Join(f.dir, id+jsonfile.Suffix) }

func (f recordFiles) save(rec *record) error {
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return fmt.Errorf("state folder: %w", err)
	}
	return jsonfile.Save(f.path(rec.Spec.ID), rec.saved())
}

func (f recordFiles) remove(id string) error {
	err := os.Remove(f.path(id))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // never saved
	}
	return err
}

// load reads all records. It logs and removes unreadable ones; their addresses
// can still be released, because the swarm has a record of them too.
func (f recordFiles) load(log *slog.Logger) []record {
	entries, err := os.ReadDir(f.dir)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			log.Warn("cannot read the records of sandboxes", "error", err)
		}
		return nil
	}
	var list []record
	for _, e := range entries {
		if e.IsDir() {
			continue // the logs
		}
		path := filepath.Join(f.dir, e.Name())
		rec, err := readRecord(path)
		if err != nil {
			log.Warn("removing the unreadable record of a sandbox", "file", path, "error", err)
			_ = os.Remove(path) // the next start tries again
			continue
		}
		list = append(list, rec)
	}
	return list
}

// useBridge reports whether a recorded sandbox that may still run has an address on
// the gateway bridge.
func (f recordFiles) useBridge(log *slog.Logger) bool {
	return slices.ContainsFunc(f.load(log), func(r record) bool {
		return r.bridgeAddr().IsValid() && (r.Task == nil || r.Task.Exit == nil) && !r.Init.ended()
	})
}

func readRecord(path string) (record, error) {
	var saved savedRecord
	if err := jsonfile.Load(path, &saved); err != nil {
		return record{}, err
	}
	if id := saved.Spec.ID; id+jsonfile.Suffix != filepath.Base(path) || strings.ContainsRune(id, filepath.Separator) {
		return record{}, errors.New("the ID in the file differs from its name")
	}
	return saved.record()
}

// disown removes records and logs of sandboxes that were not restored: they belong to a
// swarm that the node has left. Their processes end when they reconnect, because the
// node does not know them.
func (s *sandboxes) disown() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, rec := range s.files.load(s.log) {
		if s.byID[rec.Spec.ID] == nil {
			errs = append(errs, s.files.remove(rec.Spec.ID), sandbox.RemoveLogs(s.files.logConfig(rec.Spec.ID, cluster.LogLimits{})))
		}
	}
	return errors.Join(errs...)
}
