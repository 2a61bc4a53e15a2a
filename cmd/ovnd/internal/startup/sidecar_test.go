package startup

import (
	"maps"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestSidecarFlags(t *testing.T) {
	read := func(args string) (*Call, error) {
		var f sidecarFlags
		flags, u := pflag.NewFlagSet("up", pflag.ContinueOnError), new(Call)
		f.add(flags)
		if err := flags.Parse(strings.Split(args, "|")); err != nil {
			t.Fatal(err)
		}
		return u, f.read(u)
	}
	u, err := read("--service=web|--service-check=/up?full=1|--forward=db:5432 8080 web:80,cache|--drain-timeout=0s|--probes=9000")
	if err != nil {
		t.Fatal(err)
	}
	if o := u.Sidecar; o.Checks["web"].Path != "/up?full=1" || len(o.Forwards) != 3 || o.Drain() != 0 || u.probesAddr != "127.0.0.1:9000" {
		t.Errorf("read as %+v, probes at %s", o, u.probesAddr)
	}
	for args, want := range map[string]string{
		"--service-check=/up":                   "want one --service",
		"--service=a|--service-check=b=/up":     "needs --service b",
		"--service=a|--service-check=/up,/down": "two checks",
		"--service=a|--service-check=up":        "want /PATH",
		"--forward=8080":                        "--forward: ",
		"--forward-network=net":                 "needs --forward",
		"--drain-timeout=8":                     "--drain-timeout: ",
		"--drain-timeout=-1s":                   "--drain-timeout: ",
		"--stop-delay=2h":                       "--stop-delay: ",
		"--probes=host:80":                      "--probes: ",
		"--probes=:0":                           "--probes: ",
	} {
		if _, err := read(args); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", args, err, want)
		}
	}
}

func TestParseSidecars(t *testing.T) {
	got, err := parseSidecars([]string{"web", "api=3000"})
	if want := map[string]uint16{"web": 0, "api": 3000}; err != nil || !maps.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
	for _, bad := range []string{"", "=80", "a b", "web=", "web=0", "web=http", "-web"} {
		if got, err := parseSidecars([]string{bad}); err == nil {
			t.Errorf("%q: %v", bad, got)
		}
	}
}
