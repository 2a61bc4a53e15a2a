//go:build linux

package connect

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

func TestParseTarget(t *testing.T) {
	for in, want := range map[string]string{
		"web:80": "", "web.:80": "", "tasks.web.net:80": "", "10.0.0.1:80": "", "[2001:db8::1]:80": "",
		"web": "NAME:PORT", "": "NAME:PORT", ":80": "empty", "web:": "port", "web:0": "port", "web:70000": "port", "web:http": "port",
		"http://web:80/": "without scheme", "http://web/": "without scheme", "web:80/": "without scheme", "2001:db8::1": "NAME:PORT",
	} {
		got, err := cli.ParseTarget(in)
		if want == "" && (err != nil || got != in) {
			t.Errorf("%q: %q, %v", in, got, err)
		}
		if want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %q, %v; want an error with %q", in, got, err, want)
		}
	}
	// The test needs no node: the arguments are invalid.
}

func TestParseExpose(t *testing.T) {
	for _, tc := range []struct{ name, local, want string }{
		{"api:80", "3000", "api 80  127.0.0.1:3000"},
		{"dns:53/udp", "127.0.0.2:5353", "dns 53 udp 127.0.0.2:5353"},
		{"api:80", "[::1]:3000", "api 80  [::1]:3000"},
		{"api", "3000", ""},
		{":80", "3000", ""},
		{"api:0", "3000", ""},
		{"api:http", "3000", ""},
		{"api:80", "0", ""},
		{"api:80", "web", ""},
		{"api:80", "localhost:8080", "api 80  127.0.0.1:8080"},
		{"api.:80", "3000", "api 80  127.0.0.1:3000"},
		{"api:80/sctp", "3000", ""},
		{"http://api:80", "3000", ""},
		{".:80", "3000", ""},
	} {
		var req types.ExposeRequest
		_, err := parseExpose(&req, []string{tc.name, tc.local})
		got := ""
		if err == nil {
			got = fmt.Sprintf("%s %d %s %s", req.Name, req.Port, req.Protocol, req.Target)
		}
		if got != tc.want {
			t.Errorf("%s %s: %q, %v; want %q", tc.name, tc.local, got, err, tc.want)
		}
	}
}

// TestPrintEnv: the output consists of commands for a shell.
func TestPrintEnv(t *testing.T) {
	var b bytes.Buffer
	shells["sh"].print(&b, []string{"ALL_PROXY=socks5h://u:p@127.0.0.1:1080", "NO_PROXY=localhost,::1"}, "")
	if want := "export ALL_PROXY='socks5h://u:p@127.0.0.1:1080'\nexport NO_PROXY='localhost,::1'\n"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}

func TestParseForwards(t *testing.T) {
	for line, want := range map[string]string{
		"5432 db:5432":                   "localhost:5432>db:5432/",
		"db:5432 8080 web:80 dns:53/udp": ">db:5432/ localhost:8080>web:80/ >dns:53/udp",
		"[::1]:53 10.0.0.2:53/udp web":   "[::1]:53>10.0.0.2:53/udp >web/",
		"/tmp/udp db:1 localhost:2 db:2": "/tmp/udp>db:1/ localhost:2>db:2/",
		"10.0.0.2:53/udp 10.0.0.3:80":    ">10.0.0.2:53/udp >10.0.0.3:80/",
		"5432":                           `"5432": want NAME:PORT`,
		"8080 web":                       `"web": want NAME:PORT`,
		"web:80/sctp":                    `"web:80/sctp": want NAME:PORT, without scheme and path`,
		"70000 web:80":                   `"70000": want a port, ADDR:PORT or the path of a unix socket`,
	} {
		reqs, err := cli.ParseForwards(types.ForwardRequest{}, strings.Fields(line))
		var got []string
		for _, r := range reqs {
			got = append(got, fmt.Sprintf("%s>%s/%s", r.Listen, r.Target, r.Protocol))
		}
		if err != nil {
			got = []string{err.Error()}
		}
		if got := strings.Join(got, " "); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
}
