package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// A writer is a service whose tasks run writerMain on one node.
type writer struct {
	t    *testing.T
	name string // of the service, and of its volume
	host *node
	book string // a directory
	data string // where the test finds /data; empty: not known yet
}

func newWriter(t *testing.T, name string, host *node) *writer {
	return &writer{t: t, name: name, host: host, book: t.TempDir()}
}

// saveWriterImage returns an archive with the image "writer". The program itself is a bind mount.
func saveWriterImage(t *testing.T) string {
	l, path := newLayer(t), filepath.Join(t.TempDir(), "writer.tar")
	l.libraries(testProgram(t))
	l.text("writer", "", 0o755)
	l.save(path, runtime.GOARCH, map[string]v1.Config{"writer:latest": {Entrypoint: []string{"/writer", "write"}, Env: []string{agentEnv + "=1"}}})
	return path
}

// createArgs returns the command that creates the service. Its tasks need stopTime to stop.
func (w *writer) createArgs(stopTime time.Duration, options ...string) []string {
	return slices.Concat([]string{
		"service", "create", "-d", "--name", w.name, "--constraint", "node.hostname==" + w.host.name,
		"--restart-delay", brief, "--update-monitor", brief, "--stop-grace-period", "10m", "--env", "WRITER_FILE=slot{{.Task.Slot}}",
		"--mount", "type=bind,readonly,target=/writer,source=" + testProgram(w.t), "--mount", "type=bind,target=/book,source=" + w.book,
		"--mount", "target=/data,source=" + w.name,
	}, options, []string{"writer", stopTime.String()})
}

// hold keeps the tasks from ending until release is called.
func (w *writer) hold() (release func()) {
	file := filepath.Join(w.book, "hold")
	writeFile(w.t, file)
	return func() { os.Remove(file) }
}

// An entry is a line of a writer's book.
type entry struct {
	event, task, file string
	row               int
}

func (w *writer) entries() (list []entry) {
	text, _ := os.ReadFile(filepath.Join(w.book, "log")) // the first task creates it
	for line := range strings.Lines(string(text)) {
		var e entry
		if _, err := fmt.Sscanln(line, &e.event, &e.task, &e.file, &e.row); err == nil && strings.HasSuffix(line, "\n") {
			list = append(list, e)
		}
	}
	return list
}

// count returns how often the book has an event.
func (w *writer) count(event string) int {
	return len(slices.DeleteFunc(w.entries(), func(e entry) bool { return e.event != event }))
}

// writes returns an error unless the tasks that a manager wants are running, number replicas, and have acknowledged a row.
func (w *writer) writes(m *node, replicas int) error {
	out, err := m.try("service", "ps", "--no-trunc", "--filter", "desired-state=running", "--format", "{{.ID}} {{.CurrentState}} {{.Error}}", w.name)
	entries := w.entries()
	for line := range strings.Lines(out) {
		id, state, _ := strings.Cut(line, " ")
		if !strings.HasPrefix(state, "Running") || !slices.ContainsFunc(entries, func(e entry) bool { return e.event == "ack" && e.task == id }) {
			return fmt.Errorf("%s does not write: %s", w.name, line)
		}
	}
	if got := strings.Count(out, "\n"); err == nil && got != replicas {
		err = fmt.Errorf("%s has %d tasks, want %d", w.name, got, replicas)
	}
	return err
}

// audit returns an error if two tasks have used one file at once, or the volume lacks a row that was acknowledged.
func (w *writer) audit() (err error) {
	if w.data == "" {
		w.data = w.host.must("volume", "inspect", "-f", "{{.Mountpoint}}", w.name)
	}
	files, lost, acknowledged := make(map[string][]byte), 0, 0
	for _, e := range w.entries() { // first the book, because the tasks go on
		switch e.event {
		case "overlap":
			err = errors.Join(err, fmt.Errorf("task %s of %s started while another task used its volume", e.task, w.name))
		case "ack":
			if files[e.file] == nil {
				files[e.file], _ = os.ReadFile(filepath.Join(w.data, e.file)) // without it all rows are lost
			}
			rows := files[e.file]
			if acknowledged++; len(rows) < (e.row+1)*rowSize || string(rows[e.row*rowSize:][:rowSize]) != fmt.Sprintf(rowFormat, e.task) {
				lost++
			}
		}
	}
	if lost > 0 {
		err = errors.Join(err, fmt.Errorf("%s has lost %d of %d acknowledged rows", w.name, lost, acknowledged))
	}
	return err
}
