package workload

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
)

func TestRecordFiles(t *testing.T) {
	files := recordFiles{dir: filepath.Join(t.TempDir(), "sandboxes")}
	if got := files.load(slog.Default()); len(got) != 0 {
		t.Errorf("records without a directory: %v", got)
	}
	rec := serviceRecord()
	if err := files.save(rec); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(files.path(rec.Spec.ID)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the token's file: %v, %v", info.Mode(), err)
	}
	got := files.load(slog.Default())
	if len(got) != 1 || !reflect.DeepEqual(got[0], rec) {
		t.Errorf("loaded %+v\nwant %+v", got, rec)
	}
	if err := files.remove(rec.Spec.ID); err != nil {
		t.Error(err)
	}
	if err := files.remove(rec.Spec.ID); err != nil {
		t.Errorf("removed twice: %v", err)
	}
}

// TestRecordFormat reads a record written by earlier versions, because running
// sandboxes depend on it.
func TestRecordFormat(t *testing.T) {
	const file = `{"Spec":{"ID":"aa","Name":"web","NodeSocket":"/run/x","Token":"t","Interfaces":[` +
		`{"name":"eth0","network_id":"n1","network_name":"net","endpoint_id":"e1","addrs":["10.10.0.3/16"],"mac":"02:42:0a:0a:00:03","mtu":1450,"queues":1},` +
		`{"name":"eth1","network_id":"docker_gwbridge","network_name":"docker_gwbridge","endpoint_id":"e2","addrs":["172.18.0.2/16"],"mac":"02:42:ac:12:00:02","mtu":1500,"queues":1,"gateway":"172.18.0.1"}]},` +
		`"Attachments":[{"TaskID":"t1","Network":{"ID":"n1","Name":"net","VNI":4097},"Addrs":["10.10.0.3/16"],"Aliases":["db"]}],"Bridge":"172.18.0.2"}`
	path := filepath.Join(t.TempDir(), "aa.json")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	rec, err := readRecord(path)
	if err != nil {
		t.Fatal(err)
	}
	task := addTask(testRunner(t), rec)
	task.mu.Lock()
	defer task.mu.Unlock()
	if l := task.net.interfaces; len(l) != 2 || len(l.attached()) != 1 || l[0].attachment.Aliases[0] != "db" || l.bridgeAddr() != netip.MustParseAddr("172.18.0.2") {
		t.Errorf("read %+v", rec)
	}
	if saved := task.recordLocked(); !reflect.DeepEqual(saved, rec) {
		t.Errorf("saved %+v\nwant %+v", saved, rec)
	}
}

// TestRecordOfTask: a task saves what its record had, in each state and for each owner.
func TestRecordOfTask(t *testing.T) {
	for name, edit := range map[string]func(*taskRecord){
		"starting":    func(*taskRecord) {},
		"ready":       func(r *taskRecord) { r.Ready, r.Started = true, time.Unix(7, 0) },
		"abandoned":   func(r *taskRecord) { r.Stopping = true },
		"signalled":   func(r *taskRecord) { r.Ready, r.Stopping, r.SentSignal = true, true, syscall.SIGQUIT },
		"ended":       func(r *taskRecord) { r.Exit = &sandbox.ExitStatus{Code: 3} },
		"container":   func(r *taskRecord) { r.Stored, r.Ready = true, true },
		"host ports":  func(r *taskRecord) { r.HostPorts = []portRecord{{Target: 53, Published: 32768}} },
		"header":      func(r *taskRecord) { r.Clients = &clientSetting{Label: directory.ClientAddressProxy, SpecVersion: 7} },
		"without TUN": func(r *taskRecord) { r.Local, r.Device = localPorts{{directory.TCP, 80, 20001}}, true },
	} {
		want := serviceRecord()
		edit(want.Task)
		task := addTask(testRunner(t), want)
		task.mu.Lock()
		if got := task.recordLocked(); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: saved %+v\nwant %+v", name, got.Task, want.Task)
		}
		task.mu.Unlock()
	}
}

// FuzzReadRecord checks that files damaged by a crash or by hand are harmless.
func FuzzReadRecord(f *testing.F) {
	dir := f.TempDir()
	rec := serviceRecord()
	files := recordFiles{dir: dir}
	if err := files.save(rec); err != nil {
		f.Fatal(err)
	}
	data, err := os.ReadFile(files.path(rec.Spec.ID))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(data)
	f.Add(data[:len(data)/2])
	f.Add([]byte("{}"))
	f.Fuzz(func(t *testing.T, data []byte) {
		path := files.path(rec.Spec.ID)
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := readRecord(path)
		if err == nil && (got.Spec.ID != rec.Spec.ID || len(got.Spec.Interfaces) < len(got.Attachments)) {
			t.Errorf("accepted %+v", got)
		}
	})
}
