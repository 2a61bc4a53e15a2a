//go:build linux

package lifecycle

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/docker/cli/opts"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
)

// parseUp returns the flags of `up` after parsing a command line, including options
// from other sources.
func parseUp(t *testing.T, stateDir string, args ...string) (*pflag.FlagSet, error) {
	t.Helper()
	c := &cli.CLI{Out: io.Discard, Err: io.Discard}
	up := cli.Find(testRoot(c), "up")
	f := upFlags{labels: opts.NewListOpts(nil)}
	up.ResetFlags()
	f.add(up)
	c.StateDir = stateDir
	if err := up.ParseFlags(args); err != nil {
		t.Fatal(err)
	}
	u, err := f.NewCall(c, up, nil)
	if err == nil && slices.Contains(args, "--hostname") {
		err = u.Remember(u.Given) // like a node after its start
	}
	if err == nil {
		_, err = f.config(&upCall{u})
		err = u.Sources.Explain(err)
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

// The file takes a value in each form that the command line takes.
func TestConfigFileForms(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	writeConfig(t, "workers = 2\nproxy = 1080\nlabel = 'zone=a'\ndata-path-port = '4790'\nhost-loopback = 'true'\npublish-addr = '127.0.0.1,127.0.0.2'\n")
	flags, err := parseUp(t, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"workers": "2", "proxy": "1080", "label": "[zone=a]", "data-path-port": "4790", "host-loopback": "true", "publish-addr": "[127.0.0.1,127.0.0.2]",
	} {
		if got := flags.Lookup(name).Value.String(); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func TestConfigFileErrors(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for text, want := range map[string]string{
		"\nadvertize-addr = '127.0.0.2'\n": "config.toml:2: there is no option \"advertize-addr\"\nDid you mean advertise-addr?",
		"join = 'SWMTKN'":                  "config.toml:1: there is no option \"join\"",
		"dns = 'a'\nhost-loopback = 'yes'": "config.toml:2: host-loopback: \"yes\": want true or false",
		"data-path-port = 70000":           "config.toml:1: data-path-port: \"70000\": want a number from 0 to 65535",
		"data-path-port = 47.89":           "config.toml:1: data-path-port: want a number from 0 to 65535",
		"proxy = [1080]":                   "config.toml:1: proxy: want one value, not a list",
		"advertise-addr = 127.0.0.2":       "config.toml:1: advertise-addr: want text in quotes: advertise-addr = \"...\"",
		"hostname = lab":                   "config.toml:1: hostname: want text in quotes: hostname = \"...\"",
		"dns = 'a'\nhostname = 1.10":       "config.toml:2: hostname: want text in quotes",
		"label = [zone]":                   "config.toml:1: label: want a list: label = [\"...\", \"...\"]",
		"a b":                              "config.toml:1: ",
		"# x\n\nproxy = 'a:b:c'":           "config.toml:3: proxy: \"a:b:c\": want a port",
		strings.Repeat("#", 1<<20+1):       "has more than",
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
	perCall := strings.Fields("join join-token-file restore unlock-key-file foreground ipv6 host state-dir")
	flags.VisitAll(func(f *pflag.Flag) {
		if !f.Changed && !f.Hidden && !slices.Contains(perCall, f.Name) {
			t.Errorf("the file has no %s", f.Name)
		}
	})

	// ovnd-guest may share the file.
	var log strings.Builder
	c := &cli.CLI{Out: &log, Err: &log, Small: true}
	root := cli.NewGroup("ovnd", "", startup.NewGuestUpCommand(c))
	c.AddGlobalFlags(root)
	cli.SetUsage(root)
	root.SetArgs([]string{"up", "--state-dir", shortDir(t)})
	if err := root.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), "a node needs the full program") {
		t.Errorf("the guest's up, which has no invitation: %v", err)
	}
}

// A flag of `up` is an option, which has a variable. Otherwise its text names another variable, or says that it has none.
func TestFlagsWithoutVariableSaySo(t *testing.T) {
	flags := cli.Find(testRoot(&cli.CLI{Out: io.Discard, Err: io.Discard}), "up").LocalFlags()
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" || strings.Contains(f.Usage, "env OVND_") {
			return
		}
		t.Run(f.Name, func(t *testing.T) {
			t.Setenv("OVND_"+strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_")), "SWMTKN-1-"+strings.Repeat("a", 50)+"-"+strings.Repeat("b", 25)) // every option refuses a token
			_, err := parseUp(t, t.TempDir())
			if isRead := err != nil; isRead == strings.HasSuffix(f.Usage, startup.NoVariable) {
				t.Errorf("its variable gives %v, and its text is %q", err, f.Usage)
			}
		})
	})
}
