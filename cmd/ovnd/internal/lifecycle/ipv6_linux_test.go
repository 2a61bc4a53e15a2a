package lifecycle

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/node/config"
)

// startsWithIPv6 does what `up` does before a node starts, and reports whether that node has IPv6.
func startsWithIPv6(t *testing.T, stateDir string, args ...string) bool {
	t.Helper()
	c := &cli.CLI{Out: io.Discard, Err: io.Discard}
	up := cli.Find(testRoot(c), "up")
	c.StateDir = stateDir
	if err := up.ParseFlags(args); err != nil {
		t.Fatal(err)
	}
	u, err := new(startup.Flags).NewCall(c, up, nil)
	if err != nil {
		t.Fatal(err)
	}
	cfg := config.Config{NoIPv6: up.Flag(startup.NoIPv6Flag).Value.String() == "true"}
	if err := (&upCall{u}).applyIPv6(t.Context(), &cfg, true); err != nil {
		t.Fatal(err)
	}
	if err := u.Remember(u.Given); err != nil {
		t.Fatal(err)
	}
	return !cfg.NoIPv6
}

func stateDirWith(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := shortDir(t)
	if files != nil { // as each node has them
		files["lock"], files["machine.json"] = "", ""
	}
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// The first start decides by the files of the earlier version, and later starts keep to that.
func TestDefaultOfIPv6(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for name, c := range map[string]struct {
		files map[string]string
		args  string
		want  bool
	}{
		"new":                 {nil, "", true},
		"new, off":            {nil, "--no-ipv6", false},
		"the last flag wins":  {nil, "--no-ipv6 --ipv6", true},
		"0.5":                 {map[string]string{"bridge.json": "", "options.json": `{"seal":["all"]}`, "sandboxes/a.json": `["172.18.0.2/16"]`}, "", false},
		"0.5, asked":          {map[string]string{"bridge.json": ""}, "--ipv6", true},
		"0.6":                 {map[string]string{"bridge.json": "", "discovery/claim-sequence.json": "1"}, "", true},
		"0.6, a killed guest": {map[string]string{"bridge.json": "", "sandboxes/a.json": `["fd6f:766e:6400::ac12:2/112"]`}, "", true},
		"0.6, off":            {map[string]string{"bridge.json": "", "discovery/claim-sequence.json": "1", "options.json": `{"no-ipv6":["true"]}`}, "", false},
	} {
		dir := stateDirWith(t, c.files)
		first := startsWithIPv6(t, dir, strings.Fields(c.args)...)
		if err := os.WriteFile(filepath.Join(dir, "bridge.json"), nil, 0o600); err != nil { // as the node does
			t.Fatal(err)
		}
		if second := startsWithIPv6(t, dir); first != c.want || second != c.want {
			t.Errorf("%s: IPv6 is %t and then %t, want %t", name, first, second, c.want)
		}
	}
}

func TestContraryIPv6Option(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	flags, err := parseUp(t, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	writeConfig(t, "\nno-ipv6 = true\n")
	if on, off := contraryIPv6Option(flags, true), contraryIPv6Option(flags, false); !strings.HasSuffix(on, "config.toml:2: no-ipv6") || off != "" {
		t.Errorf("against on is %q, against off %q", on, off)
	}
	t.Setenv("OVND_NO_IPV6", "0")
	if on, off := contraryIPv6Option(flags, true), contraryIPv6Option(flags, false); on != "" || off != "OVND_NO_IPV6" {
		t.Errorf("with the variable, against on is %q, against off %q", on, off)
	}
}
