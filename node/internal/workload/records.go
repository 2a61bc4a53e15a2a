package workload

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// A record is a task in the state directory, so that the next run of the node can take it over.
// Tasks of earlier versions depend on its format.
type record struct {
	Spec        sandbox.Spec
	Attachments []attachment // in the order of Spec.Interfaces
	Bridge      netip.Addr   // its interface is the last one; zero: not on the gateway bridge
	Created     time.Time
	Init        process     `json:",omitzero"`
	Task        *taskRecord `json:",omitempty"` // nil for ownerCommand
	// Hotplugged has the interfaces that were added while the task ran. Spec, Attachments and
	// Bridge lack them.
	Hotplugged []hotpluggedRecord `json:",omitempty"`
	// Egress is the task's last list of allowed hosts. Nil: that of its labels.
	Egress *policy.Egress `json:",omitempty"`
	// NoIPv6 is set if the task obeys the label ovnd.ipv6=false. Its own labels are those of its creation.
	NoIPv6 bool `json:",omitempty"`
	// DirectRoute is that of the task. Hidden is its interface on the gateway bridge, if that has no device.
	DirectRoute bool               `json:",omitempty"`
	Hidden      *sandbox.Interface `json:",omitempty"`
}

// A hotpluggedRecord is an interface that the task's init has not created.
type hotpluggedRecord struct {
	Interface  sandbox.Interface
	Attachment *attachment // nil: on the gateway bridge
}

// interfaces returns all interfaces of a record.
func (rec *record) interfaces() (list interfaceList) {
	for i, device := range rec.Spec.Interfaces {
		in := &networkInterface{Interface: device}
		if i < len(rec.Attachments) {
			in.attachment = &rec.Attachments[i]
		}
		list = append(list, in)
	}
	for _, h := range rec.Hotplugged {
		list = append(list, &networkInterface{Interface: h.Interface, attachment: h.Attachment, hotplugged: true})
	}
	if rec.Hidden != nil {
		list = append(list, &networkInterface{Interface: *rec.Hidden, hidden: true})
	}
	return list
}

// A taskRecord is the part of a record that tasks of services and containers have.
type taskRecord struct {
	Task     model.Task
	Launched bool // always set; earlier versions start the init without it
	Started  time.Time
	Ready    bool
	// HostPorts are a service's ports in host mode. A container records its own.
	HostPorts  []portRecord   `json:",omitempty"`
	Local      localPorts     `json:",omitempty"`
	Device     bool           `json:",omitempty"`
	Stored     bool           `json:",omitempty"` // ownerContainer
	Paused     bool           `json:",omitempty"` // a user has paused a service's task
	Clients    *clientSetting `json:",omitempty"` // of a service's task
	DrainDelay drainDelay     `json:",omitzero"`
	Stopping   bool           `json:",omitempty"` // a service's task has left its service
	SentSignal syscall.Signal `json:",omitempty"`
	Exit       *sandbox.ExitStatus
}

// A portRecord is a port in host mode.
type portRecord struct {
	directory.Port
	HostIP netip.Addr `json:",omitzero"`
}

// save is saveLocked for a caller without the mutex. It logs an error.
func (t *Task) save() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.warn("save its record", t.saveLocked())
}

// saveLocked writes the task's record. A task that was never launched need not be restored.
// Only the first write has to succeed: a full disk must not end a task that runs.
func (t *Task) saveLocked() error {
	if t.state.isNew() || t.state == stateRemoved {
		return nil
	}
	if t.state.live() {
		t.ns.guard.Save() // also without a list, because one may follow
	}
	err := t.runner.files.save(t.recordLocked())
	if errors.Is(err, atomicfile.ErrPostponed) {
		t.warn("save its record", err)
		return nil
	}
	return err
}

func (t *Task) recordLocked() *record {
	rec := t.net.record()
	rec.Created, rec.Init = t.created, t.proc.init
	if egress := t.ns.guard.Egress(); egress != recordedEgress(t.owner, t.spec) {
		rec.Egress = &egress
	}
	if t.spec == nil {
		return rec
	}
	rec.Task = &taskRecord{
		Task: *t.spec, Launched: true, Started: t.proc.started, Ready: t.state.wasReady(),
		Local: t.net.local, Device: t.net.ownDevice, Stored: t.owner == ownerContainer,
	}
	if t.owner == ownerService {
		rec.Task.Paused, rec.Task.DrainDelay = t.pause.lasting.Load(), t.delay.recorded(t.state)
		rec.Task.Stopping, rec.Task.SentSignal = t.state.stopping(), t.proc.sentSignal
		if setting := t.target.clients.Load(); setting.SpecVersion != 0 {
			rec.Task.Clients = setting
		}
		for _, p := range t.ports.list {
			rec.Task.HostPorts = append(rec.Task.HostPorts, portRecord{p.Port, p.hostIP})
		}
	}
	if !t.state.live() {
		rec.Task.Exit = new(t.proc.exit)
	}
	return rec
}

// record returns a record that has only the network's fields.
func (n *taskNetwork) record() *record {
	rec := &record{Spec: n.sandbox(), Bridge: n.interfaces.ofInit().bridgeAddr(), NoIPv6: n.noIPv6, DirectRoute: n.directRoute}
	for _, in := range n.interfaces {
		switch {
		case in.hidden:
			rec.Hidden = new(in.Interface)
		case in.hotplugged:
			rec.Hotplugged = append(rec.Hotplugged, hotpluggedRecord{in.Interface, in.attachment})
		case in.attachment != nil:
			rec.Attachments = append(rec.Attachments, *in.attachment)
		}
	}
	return rec
}

// restore is the inverse of record.
func (n *taskNetwork) restore(rec *record) {
	n.interfaces, n.noIPv6, n.directRoute = rec.interfaces(), rec.NoIPv6, rec.DirectRoute
	if saved := rec.Task; saved != nil {
		n.local, n.ownDevice = saved.Local, saved.Device
		n.restoreClients(saved.Clients)
	}
}

// task returns the task of a record, which is on no network yet.
func (rec *record) task(r *Runner, m *overlay.Membership) *Task {
	owner, spec, saved := ownerCommand, (*model.Task)(nil), rec.Task
	if saved != nil {
		owner, spec = ownerService, &saved.Task
		if saved.Stored {
			owner = ownerContainer
		}
	}
	t := newTask(r, m, rec.Spec, owner, spec, rec.Created)
	t.ns.setEgress(*cmp.Or(rec.Egress, new(recordedEgress(owner, spec))))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.net.restore(rec)
	t.proc.init, t.confinement.warnsOnly = rec.Init, true
	if saved != nil {
		t.proc.started, t.proc.sentSignal, t.proc.exit = saved.Started, saved.SentSignal, *cmp.Or(saved.Exit, new(sandbox.ExitStatus))
		t.delay = saved.DrainDelay
		t.pause.lasting.Store(saved.Paused) // DetectPause checks it
		for _, p := range saved.HostPorts {
			t.ports.list = append(t.ports.list, hostPort{Port: p.Port, hostIP: p.HostIP})
		}
	}
	for _, e := range saved.history() {
		t.transitionLocked(e)
	}
	return t
}

// readRecord reads the record in a file, and checks it.
func readRecord(path string) (*record, error) {
	rec := new(record)
	if err := jsonfile.Load(path, rec); err != nil {
		return nil, err
	}
	if id := rec.Spec.ID; id+jsonfile.Suffix != filepath.Base(path) || strings.ContainsRune(id, filepath.Separator) {
		return nil, errors.New("the ID in the file differs from its name")
	}
	want := len(rec.Attachments)
	if rec.Bridge.IsValid() {
		want++
	}
	if want != len(rec.Spec.Interfaces) {
		return nil, fmt.Errorf("%d interfaces, want %d", len(rec.Spec.Interfaces), want)
	}
	for _, in := range rec.interfaces() {
		if len(in.Addrs) == 0 {
			return nil, fmt.Errorf("interface %q has no address", in.Name)
		}
	}
	return rec, nil
}

// recordFiles stores records in a directory, one file for each sandbox. The files have
// mode 0600: the token in a file is enough to impersonate the sandbox. Task logs are in
// the subdirectory logs.
type recordFiles struct{ dir string }

func (f recordFiles) path(id string) string { return filepath.Join(f.dir, id+jsonfile.Suffix) }

func (f recordFiles) save(rec *record) error {
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return fmt.Errorf("state directory: %w", err)
	}
	return jsonfile.UpdateCache(f.path(rec.Spec.ID), rec)
}

func (f recordFiles) remove(id string) error { return atomicfile.RemoveCache(f.path(id)) }

// load reads all records. It logs and removes unreadable ones; their addresses
// can still be released, because the swarm has a record of them too.
func (f recordFiles) load(log *slog.Logger) []*record {
	entries, err := os.ReadDir(f.dir)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			log.Warn("cannot read the records of sandboxes", "error", err)
		}
		return nil
	}
	var list []*record
	for _, e := range entries {
		if e.IsDir() {
			continue // logs and lookups
		}
		path := filepath.Join(f.dir, e.Name())
		rec, err := readRecord(path)
		if budget.IsShortage(err) {
			log.Warn("cannot read the record of a sandbox now", "file", path, "error", err)
			continue
		}
		if err != nil && !statedir.Sandboxes.Owns(f.dir, path) {
			continue
		}
		if err != nil {
			log.Warn("removing the unreadable record of a sandbox", "file", path, "error", err)
			_ = os.Remove(path) // the next start tries again
			continue
		}
		list = append(list, rec)
	}
	return list
}

// lookupFile is where a task has its DNS answers.
func (f recordFiles) lookupFile(id string) string { return filepath.Join(f.dir, "lookups", id) }

// logDir is the directory of the containers' logs.
func (f recordFiles) logDir() string { return filepath.Join(f.dir, "logs") }

// emptyDir returns a directory that has no files, and takes none.
func (f recordFiles) emptyDir() (string, error) {
	dir := filepath.Join(f.dir, "empty")
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return "", err
	}
	return dir, os.MkdirAll(dir, 0o500)
}
