//go:build linux

package lifecycle

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/docker/cli/opts"
	"github.com/spf13/pflag"
	"golang.org/x/text/encoding/unicode"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// parseUp returns the flags of `up` after parsing a command line, including options
// from other sources.
func parseUp(t *testing.T, stateDir string, args ...string) (*pflag.FlagSet, error) {
	t.Helper()
	c := &cli.CLI{Out: io.Discard, Err: io.Discard}
	up := cli.Find(testRoot(c), "up")
	c.StateDir = stateDir
	if err := up.ParseFlags(args); err != nil {
		t.Fatal(err)
	}
	u, err := new(guestFlags).newCall(c, up, nil)
	if err == nil && slices.Contains(args, "--hostname") {
		err = u.remember(u.given) // like a node after its start
	}
	if err == nil {
		_, err = (&upFlags{guestFlags: guestFlags{proxy: up.Flag("proxy").Value.String()}, labels: opts.NewListOpts(nil)}).config(u)
		err = u.sources.explain(err)
	}
	return up.Flags(), err
}

func writeConfig(t *testing.T, text string) {
	t.Helper()
	path := filepath.Join(os.Getenv("XDG_CONFIG_HOME"), "ovnd", "config.toml")
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Flags have priority over the environment, then come the configuration file and the
// options of the last start.
func TestOptionOrder(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	if _, err := parseUp(t, dir, "--hostname", "x", "--dns", "127.0.0.1:1", "--proxy", "1", "--metrics", "1", "--host-loopback", "--publish-addr", "127.0.0.1,127.0.0.2", "--image-dir", "/var/tmp"); err != nil {
		t.Fatal(err)
	}
	writeConfig(t, "proxy = \"2\"\nmetrics = '2'\ndata-path-port = 4790\nlabel = ['a=1', 'b=2,3']\nhostname = 'file'\n")
	t.Setenv("OVND_METRICS", "3")
	t.Setenv("OVND_HOSTNAME", "env")
	flags, err := parseUp(t, dir, "--availability", "drain")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"dns": "127.0.0.1:1", "host-loopback": "true", "proxy": "2", "data-path-port": "4790", "label": "[a=1 b=2,3]",
		"metrics": "3", "hostname": "env", "availability": "drain", "publish-addr": "[127.0.0.1,127.0.0.2]", "image-dir": "/var/tmp",
	} {
		if got := flags.Lookup(name).Value.String(); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	// An explicit empty value is remembered, too.
	if _, err := parseUp(t, dir, "--hostname", "x", "--dns", "", "--publish-addr", ""); err != nil {
		t.Fatal(err)
	}
	if flags, err = parseUp(t, dir); err != nil || flags.Lookup("dns").Value.String() != "" || flags.Lookup("publish-addr").Value.String() != "[]" {
		t.Errorf("--dns or --publish-addr is remembered after an empty value, %v", err)
	}
}

func TestConfigFileErrors(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for text, want := range map[string]string{
		"\nadvertize-addr = '127.0.0.2'\n":   "config.toml:2: there is no option \"advertize-addr\"\nDid you mean advertise-addr?",
		"join = 'SWMTKN'":                    "config.toml:1: there is no option \"join\"",
		"dns = 'a'\nhost-loopback = 'yes'":   "config.toml:2: host-loopback: want true or false",
		"data-path-port = 70000":             "config.toml:1: data-path-port: want a number from 0 to 65535",
		"data-path-port = '4789'":            "config.toml:1: data-path-port: want a number from 0 to 65535",
		"proxy = 1080":                       "config.toml:1: proxy: want text in quotes: proxy = \"...\"",
		"advertise-addr = 127.0.0.2":         "config.toml:1: advertise-addr: want text in quotes: advertise-addr = \"...\"",
		"hostname = lab":                     "config.toml:1: hostname: want text in quotes: hostname = \"...\"",
		"dns = 'a'\nlabel = 'disk=ssd'":      "config.toml:2: label: want a list: label = [\"...\", \"...\"]",
		"label = [zone]":                     "config.toml:1: label: want a list: label = [\"...\", \"...\"]",
		"a b":                                "config.toml:1: ",
		"# x\n\nproxy = 'a:b:c'":             "config.toml:3: proxy: \"a:b:c\": want a port",
		strings.Repeat("#", maxConfigFile+1): "has more than",
	} {
		writeConfig(t, text)
		if _, err := parseUp(t, t.TempDir()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: %v\nwant %s", text, err, want)
		}
	}
}

func TestOptionsFromTheEnvironmentThatAreWrong(t *testing.T) {
	for name, want := range map[string]string{
		"OVND_HOST_LOOPBACK":  "OVND_HOST_LOOPBACK: \"x\": want true or false",
		"OVND_DATA_PATH_PORT": "OVND_DATA_PATH_PORT: \"x\": want a number from 0 to 65535",
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, "x")
			if _, err := parseUp(t, t.TempDir()); err == nil || err.Error() != want {
				t.Errorf("%v\nwant %s", err, want)
			}
		})
	}
}

// There is no configuration file if the home directory does not exist or belongs to
// another user. An existing file must be readable.
func TestHomeOfAnother(t *testing.T) {
	dir := t.TempDir()
	for _, home := range []string{"/dev/null", filepath.Join(dir, "absent")} {
		t.Setenv("XDG_CONFIG_HOME", home)
		if _, err := parseUp(t, dir); err != nil {
			t.Errorf("%s: %v", home, err)
		}
	}
	if os.Getuid() == 0 {
		return // root can read every file
	}
	t.Setenv("XDG_CONFIG_HOME", filepath.Join(dir, "closed"))
	writeConfig(t, "proxy = \"1080\"")
	if err := os.Chmod(filepath.Join(dir, "closed"), 0); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(filepath.Join(dir, "closed"), 0o700) })
	if _, err := parseUp(t, dir); err != nil {
		t.Error(err)
	}
}

// The file from `config init` contains every option, and each line is valid without its
// #.
func TestConfigInit(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	path := filepath.Join(os.Getenv("XDG_CONFIG_HOME"), "ovnd", "config.toml")
	ovndCommand(t, "config", "init").want(t, path+"\n", "", 0)
	ovndCommand(t, "config", "init").want(t, "", path+" exists: edit it, or remove it first\n", 1)
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := parseUp(t, t.TempDir()); err != nil {
		t.Error(err)
	}
	all := strings.ReplaceAll(string(text), "\n#", "\n")
	all = strings.ReplaceAll("\n"+all, "\n ", "\n# ")
	writeConfig(t, all)
	flags, err := parseUp(t, t.TempDir())
	if err != nil {
		t.Fatalf("%v\n%s", err, all)
	}
	for _, f := range options(flags) {
		if !f.Changed {
			t.Errorf("the file has no %s", f.Name)
		}
	}
}

func TestConfigFileEncodings(t *testing.T) {
	const text = "# options\nhostname = \"café\"\n"
	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text) // it is valid UTF-8
	t.Chdir(t.TempDir())
	for _, file := range []string{"\ufeff" + text, utf16, strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(text, "\n", "\r")} {
		if err := os.WriteFile("config.toml", []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := readConfigFile("config.toml", options(NewUpCommand(&cli.CLI{}).Flags()))
		if err != nil || fmt.Sprint(c.values) != "map[hostname:[café]]" || c.source("hostname") != "config.toml:2: hostname" {
			t.Errorf("%q: %+v, error %v", file, c, err)
		}
	}
}
