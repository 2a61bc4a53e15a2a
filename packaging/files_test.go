// Package packaging tests the images, examples, unit file and action in this directory. It
// runs them where it can, and checks the others with the parsers of their programs.
package packaging

import (
	"bytes"
	"errors"
	"flag"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

func TestMain(m *testing.M) {
	gocmd.NoCache() // scripts and Docker read the module's files
	lab.Shared()
	// Tests wait for containers most of the time, so more of them run in parallel. A
	// value on the command line has priority.
	_ = flag.Set("test.parallel", "3")
	code := m.Run()
	removeImages()
	os.Exit(code)
}

// documents reads a YAML file; a duplicate key is an error.
func documents(t *testing.T, path string) (docs []map[string]any) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	dec := yaml.NewDecoder(bytes.NewReader(b))
	for {
		var doc map[string]any
		if err := dec.Decode(&doc); errors.Is(err, io.EOF) {
			return docs
		} else if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		docs = append(docs, doc)
	}
}

// at returns the value at a path of keys, nil if there is none.
func at(v any, keys ...string) any {
	for _, k := range keys {
		m, _ := v.(map[string]any)
		v = m[k]
	}
	return v
}

func list(v any) []any {
	l, _ := v.([]any)
	return l
}

// Each ovnd container has HTTP probes and no privileges, and the sidecar
// is a native one.
func TestKubernetes(t *testing.T) {
	files, err := filepath.Glob("kubernetes/*.yaml")
	if err != nil || len(files) != 2 {
		t.Fatal(files, err)
	}
	found := 0
	for _, file := range files {
		for _, doc := range documents(t, file) {
			if doc["apiVersion"] == nil || at(doc, "metadata", "name") == nil {
				t.Errorf("%s: no object: %v", file, doc)
			}
			pod := at(doc, "spec", "template", "spec")
			for _, kind := range []string{"containers", "initContainers"} {
				for _, c := range list(at(pod, kind)) {
					if at(c, "name") != "ovnd" {
						continue
					}
					found++
					for probe, path := range map[string]string{"startupProbe": "/startupz", "readinessProbe": "/readyz", "livenessProbe": "/livez"} {
						if got := at(c, probe, "httpGet", "path"); got != path {
							t.Errorf("%s: %s is %q", file, probe, got)
						}
					}
					if at(c, "securityContext", "allowPrivilegeEscalation") != false || kind == "initContainers" && at(c, "restartPolicy") != "Always" {
						t.Errorf("%s: %v", file, c)
					}
				}
			}
		}
	}
	if found != 2 {
		t.Errorf("%d containers of ovnd's", found)
	}
}

func TestSidecarIsShort(t *testing.T) {
	b, err := os.ReadFile("kubernetes/sidecar.yaml")
	_, added, found := bytes.Cut(b, []byte("# Add the rest to your own pod.\n"))
	if lines := bytes.Count(added, []byte("\n")); !found || lines > 25 {
		t.Errorf("a user adds %d lines to a pod, want at most 25: %v", lines, err)
	}
}

// Every user of a machine can read the arguments of its processes, so no example has
// a join token there. And BuildKit's TARGETARCH must reach the image.
func TestExamplesHideTokens(t *testing.T) {
	for _, pattern := range []string{"../action.yml", "action/*", "compose/*.yaml", "kubernetes/*.yaml", "systemd/*"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatal(pattern, err)
		}
		for _, file := range files {
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, flag := range []string{"--join=", "--join ", "--join,", "--token"} {
				if bytes.Contains(b, []byte(flag)) {
					t.Errorf("%s uses %s", file, flag)
				}
			}
		}
	}
	b, err := os.ReadFile("Dockerfile")
	if err != nil || !bytes.Contains(b, []byte("\nARG TARGETARCH\n")) {
		t.Errorf("the Dockerfile gives TARGETARCH a value of its own, %v", err)
	}
}

// systemd accepts the unit without a warning.
func TestSystemdUnit(t *testing.T) {
	analyze := lab.Program(t, "systemd-analyze")
	b, err := os.ReadFile("systemd/ovnd.service")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"Type=notify\n", "WatchdogSec=", "KillMode=process\n", " up --foreground\n"} {
		if !bytes.Contains(b, []byte(want)) {
			t.Errorf("the unit has no %q", want)
		}
	}
	unit := filepath.Join(t.TempDir(), "ovnd.service")
	// systemd checks that the program exists.
	b = bytes.Replace(b, []byte("%h/.local/bin/ovnd"), []byte("/bin/true"), 1)
	if err := os.WriteFile(unit, b, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(analyze, "verify", "--user", "--man=no", unit)
	cmd.Env = append(os.Environ(), "XDG_RUNTIME_DIR="+t.TempDir())
	// It also warns of the machine's other units.
	if out, err := cmd.CombinedOutput(); err != nil || bytes.Contains(out, []byte("ovnd.service")) {
		t.Errorf("%v: %s", err, out)
	}
}
