package workload_test

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/node/internal/workload"
	"github.com/ovnd/ovnd/node/internal/workload/workloadtest"
)

// A slot runs tasks of web.1 from an image with VOLUME /data, which has the file "conf/seed".
type slot struct {
	*workloadtest.Node
	t     *testing.T
	s     workload.Services
	image string
	count uint64
}

func newSlot(t *testing.T) *slot {
	n := workloadtest.Start(t)
	l := &slot{Node: n, t: t, s: n.Runner.Services()}
	l.newImage("one")
	return l
}

func (l *slot) check(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *slot) newImage(seed string) {
	program, err := os.ReadFile(lab.Program(l.t, "busybox"))
	l.check(err)
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for _, f := range [][2]string{{"bin/"}, {"bin/busybox", string(program)}, {"data/"}, {"data/conf/"}, {"data/conf/seed", seed}} {
		l.check(w.WriteHeader(&tar.Header{Name: f[0], Mode: 0o755, Size: int64(len(f[1])), ModTime: time.Unix(1e9, 0)}))
		w.Write([]byte(f[1]))
	}
	for name := range strings.FieldsSeq("sh sleep touch rm") {
		l.check(w.WriteHeader(&tar.Header{Name: "bin/" + name, Typeflag: tar.TypeSymlink, Linkname: "busybox"}))
	}
	l.check(w.Close())
	_, err = l.Images.Import(l.t.Context(), &files, apiserver.ImportImage{Name: "docker.io/library/store:latest", Changes: []string{"ENV PATH=/bin", "VOLUME /data"}})
	l.check(err)
	img, err := l.Images.Get("store")
	l.check(err)
	l.image = "store@" + img.Digest()
}

func (l *slot) spec(script string) *model.Task {
	l.count++
	id := fmt.Sprint("t", l.count)
	l.t.Cleanup(func() { l.s.RemoveTask(context.Background(), id) })
	return &model.Task{
		ID: id, Name: "web.1." + id, ServiceID: "s1", ServiceName: "web", Slot: 1, SpecVersion: l.count, Image: l.image,
		Args: []string{"sh", "-c", script}, StopGrace: time.Minute,
	}
}

func (l *slot) start(spec *model.Task) error {
	l.Wanted.Store(spec.ID, true)
	if err := l.s.PrepareTask(l.t.Context(), spec); err != nil {
		return err
	}
	return l.s.StartTask(l.t.Context(), spec.ID)
}

// run runs a task to its end, which has to be a success, and removes it.
func (l *slot) run(spec *model.Task) {
	l.t.Helper()
	l.check(l.start(spec))
	exit, err := l.s.WaitTask(l.t.Context(), spec.ID)
	if err := errors.Join(err, exit.Err(), l.s.RemoveTask(l.t.Context(), spec.ID)); err != nil {
		l.t.Fatalf("%s: %v", spec.Args[2], err)
	}
}

// serve starts a task that runs a script, and another at its stop. It returns when the first is done.
func (l *slot) serve(script, atStop string) *model.Task {
	l.t.Helper()
	signals := l.t.TempDir()
	spec := l.spec(fmt.Sprintf(`%s; trap '%s; exit' TERM; touch /signals/up; while :; do sleep 0.02; done`, script, atStop))
	spec.Mounts = []model.TaskMount{{Source: signals, Target: "/signals"}}
	l.check(l.start(spec))
	eventually.NoError(l.t, "the task runs", func() error { _, err := os.Stat(filepath.Join(signals, "up")); return err })
	return spec
}

func (l *slot) wantVolumes(count int) []string {
	l.t.Helper()
	names, err := l.Images.Volumes.Named()
	if err != nil || len(names) != count {
		l.t.Fatalf("the node has the volumes %v, want %d: %v", names, count, err)
	}
	return names
}

// claims reports whether prune spares a volume for the present image.
func (l *slot) claims(volume string) bool {
	return len(model.VolumeClaims{"web": {model.SlotVolumePattern("web", l.image)}}.Services(volume)) > 0
}

func TestSlotKeepsItsVolume(t *testing.T) {
	l := newSlot(t)
	l.run(l.spec(`echo row >/data/row`))
	again := l.spec(`test -e /data/row`)
	again.ServiceID = "s2" // as after stack rm
	l.run(again)
	name := l.wantVolumes(1)[0]
	v, _ := l.Images.Volumes.Get(name)
	if offered, _ := l.Images.Volumes.OfServices(); v.Labels[model.LabelSlotVolume] != "web.1" || !slices.Contains(offered, name) || !l.claims(name) {
		t.Errorf("volume %s has the labels %v, and backups get %v", name, v.Labels, offered)
	}

	other, job := l.spec(`test ! -e /data/row`), l.spec(`test ! -e /data/row && touch /data/result`)
	other.Slot, job.IsJob = 2, true
	l.run(other)
	l.run(job)
	first := l.image
	l.newImage("two")
	l.run(l.spec(`test ! -e /data/row`))
	if l.wantVolumes(1); l.claims(name) {
		t.Error("the volume counts as one of the new image")
	}
	l.image = first
	l.run(l.spec(`test -e /data/row`))
}

func TestOnlyUnwrittenVolumesVanish(t *testing.T) {
	l := newSlot(t)
	for script, kept := range map[string]int{
		`test -e /data/conf/seed`:                                     0,
		`touch /data/conf/new; touch -r /data /data/conf`:             1,
		`printf two >/data/conf/seed; touch -r /data /data/conf/seed`: 1,
		`rm /data/conf/seed`:                                          1,
	} {
		t.Log(script)
		l.run(l.spec(script))
		for _, name := range l.wantVolumes(kept) {
			l.check(l.Images.Volumes.Remove(name))
		}
	}
	// The volume stays for a task that has yet to write.
	first, next := l.spec(`true`), l.spec(`touch /data/row`)
	l.check(errors.Join(l.s.PrepareTask(t.Context(), first), l.s.PrepareTask(t.Context(), next), l.s.RemoveTask(t.Context(), first.ID)))
	l.run(next)
	l.wantVolumes(1)
}

// If the new task failed, the old one would have to go on serving.
func TestStartFirstSharesTheVolume(t *testing.T) {
	l := newSlot(t)
	old := l.serve(`touch /data/row`, `touch /data/last`)
	next := l.serve(`test -e /data/row || exit 1`, `:`)
	if status, _ := l.s.TaskStatus(old.ID); status.PID == 0 {
		t.Error("the old task has ended")
	}
	for _, id := range []string{old.ID, next.ID} {
		l.check(errors.Join(l.s.ShutdownTask(t.Context(), id), l.s.RemoveTask(t.Context(), id)))
	}
	l.run(l.spec(`test -e /data/row -a -e /data/last`))
	l.wantVolumes(1)
}
