package resolver

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestResolvConf(t *testing.T) {
	for _, tc := range []struct {
		name, host string
		want       string // without the comment
		servers    []string
		ndots      bool
	}{
		{"empty", "", "nameserver 127.0.0.11\noptions ndots:0\n", nil, false},
		{
			"usual",
			"# made by hand\nnameserver 192.0.2.53\nnameserver 127.0.0.53\nsearch example.com corp.example\noptions edns0 trust-ad\n",
			"nameserver 127.0.0.11\nsearch example.com corp.example\noptions edns0 trust-ad ndots:0 timeout:20\n",
			[]string{"192.0.2.53", "127.0.0.53"},
			false,
		},
		{
			"ndots is the host's alone, the last search counts, three servers do",
			"nameserver 192.0.2.1\nnameserver nonsense\nnameserver 2001:db8::1\nnameserver fe80::1%eth0\nnameserver 192.0.2.4\n" +
				"domain a.example\nsearch b.example\noptions ndots:2\n",
			"nameserver 127.0.0.11\nsearch b.example\noptions ndots:0 timeout:30\n",
			[]string{"192.0.2.1", "2001:db8::1", "fe80::1%eth0"},
			true,
		},
		{"no search domain", "search .\n", "nameserver 127.0.0.11\noptions ndots:0\n", nil, false},
		{
			"nonsense",
			"nameserver\noptions\nsearch\n; nameserver 192.0.2.1\noptions ndots:x ndots: ndots ndots:-1 rotate\n\x00\xff",
			"nameserver 127.0.0.11\noptions rotate ndots:0\n", nil, false,
		},
	} {
		c := ParseConf([]byte(tc.host))
		comment, body, _ := strings.Cut(string(c.withoutNdots().Sandbox()), "\n")
		if body != tc.want || !strings.HasPrefix(comment, "# ") || c.NdotsSet() != tc.ndots {
			t.Errorf("%s: got\n%s\n%swant\n%s", tc.name, comment, body, tc.want)
		}
		var servers []string
		for i, a := range c.Servers {
			servers = append(servers, a.String())
			if c.Upstreams()[i] != netip.AddrPortFrom(a, 53) {
				t.Errorf("%s: upstreams %v", tc.name, c.Upstreams())
			}
			if !strings.Contains(comment, " "+a.String()) {
				t.Errorf("%s: the comment lacks the server %s: %s", tc.name, a, comment)
			}
		}
		if !slices.Equal(servers, tc.servers) {
			t.Errorf("%s: servers %v, want %v", tc.name, servers, tc.servers)
		}
	}
}

// "--dns-search ." leaves no search domain, as in Docker.
func TestNoSearchDomain(t *testing.T) {
	if got := string(Conf{Servers: []netip.Addr{addr("192.0.2.1")}, Search: []string{"."}}.File()); got != "nameserver 192.0.2.1\n" {
		t.Errorf("got\n%s", got)
	}
}

func TestTimeoutOfSandbox(t *testing.T) {
	const two = "nameserver 192.0.2.1\nnameserver 192.0.2.2\n"
	for _, tc := range []struct{ file, own, want string }{
		{"nameserver 192.0.2.1\n", "", "options ndots:0"},
		{two, "", "options ndots:0 timeout:10"},
		{two + "nameserver 192.0.2.3\noptions timeout:2 rotate\n", "", "options rotate ndots:0 timeout:6"},
		{two + "options timeout:99\n", "", "options ndots:0 timeout:30"},
		{two + "search a.test\n", "", "options ndots:0 timeout:20"},
		{two + "options timeout:2\n", "timeout:2", "options timeout:2 ndots:0"},
		{"search a.test b.test A.test.\n", "", "search a.test b.test\noptions ndots:0"},
	} {
		if got := string(ParseConf([]byte(tc.file)).Sandbox(strings.Fields(tc.own)...)); !strings.HasSuffix(got, "\n"+tc.want+"\n") {
			t.Errorf("%q gives %q, want %q", tc.file, got, tc.want)
		}
	}
}

// The file is read again when it was changed or replaced, or exists again.
func TestHostConf(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	h := NewHostConf(path, nil)
	h.hostname = func() (string, error) { return "laptop.office.example", nil }
	look := func() string {
		h.mu.Lock()
		h.file.polled = time.Time{} // as if a second had passed
		h.mu.Unlock()
		var out []string
		for _, a := range h.Upstreams() {
			out = append(out, a.Addr().String())
		}
		return strings.Join(out, " ")
	}
	write := func(path, text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got := look(); got != "" {
		t.Errorf("no file: upstream %s, want none", got)
	}
	write(path, "nameserver 192.0.2.1\nsearch a.example\n")
	if got := look(); got != "192.0.2.1" || h.Conf().Search[0] != "a.example" || h.LocalDomain() != "" {
		t.Errorf("new file: upstream %s", got)
	}
	write(path, "nameserver 192.0.2.22\noptions rotate ndots:1\n")
	if got := look(); got != "192.0.2.22" || !slices.Equal(h.Conf().Options, []string{"rotate"}) || len(h.Options()) != 2 {
		t.Errorf("changed file: upstream %s, options %q", got, h.Conf().Options)
	}
	if got := h.LocalDomain(); got != "office.example" || len(h.Search()) > 0 {
		t.Errorf("without a search line the local domain is %q, and the search domains are %q", got, h.Search())
	}
	// Within one tick of the clock the file is replaced by one of the same size.
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	write(path+".new", "nameserver 192.0.2.33\noptions rotate ndots:1\n")
	if err := os.Chtimes(path+".new", info.ModTime(), info.ModTime()); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
	if got := look(); got != "192.0.2.33" {
		t.Errorf("replaced file: upstream %s", got)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if got := look(); got != "" {
		t.Errorf("removed file: upstream %s, want none", got)
	}
	write(path, "nameserver 192.0.2.44\n")
	if got := h.Upstreams(); len(got) != 0 {
		t.Errorf("the file was read twice within a second: %v", got)
	}
	if got := look(); got != "192.0.2.44" {
		t.Errorf("file exists again: upstream %s", got)
	}
}

func FuzzParseConf(f *testing.F) {
	f.Add([]byte("nameserver 192.0.2.1\nsearch a b\noptions ndots:1 edns0\n"))
	f.Add([]byte("options ndots:\nnameserver ::ffff:192.0.2.1\ndomain x\n"))
	f.Fuzz(func(t *testing.T, file []byte) {
		c := ParseConf(file)
		if len(c.Servers) > maxUpstreams {
			t.Errorf("%d servers, more than the limit", len(c.Servers))
		}
		if again := ParseConf(c.File()); !slices.Equal(again.Servers, c.Servers) || !slices.Equal(again.Search, c.Search) || !slices.Equal(again.Options, c.Options) {
			t.Errorf("the file is parsed as %+v, want %+v", again, c)
		}
		again := ParseConf(c.Sandbox())
		if len(again.Servers) != 1 || again.Servers[0].String() != Addr || !again.NdotsSet() || !slices.Equal(again.Search, withoutRepeats(c.Search)) {
			t.Errorf("the sandbox's file is parsed as %+v", again)
		}
	})
}

func TestFilesOfTheHostComeAndGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged strings.Builder
		log, file, reads := slog.New(slog.NewTextHandler(&logged, nil)), filepath.Join(t.TempDir(), "file"), 0
		conf, hosts := NewHostConf(file, log), NewHostsFile(file, log)
		conf.Original = func(b []byte) []byte { reads++; return bytes.ReplaceAll(b, []byte("ours"), []byte("corp")) }
		expect := func(want string, wantReads, warnings int) {
			t.Helper()
			reads = 0
			for range 2 {
				time.Sleep(pollInterval)
				if got := fmt.Sprint(conf.Search(), conf.Upstreams(), hosts.Name(addr(outside))); got != want {
					t.Errorf("the files say %s, want %s", got, want)
				}
			}
			if reads != wantReads || strings.Count(logged.String(), "WARN") != warnings {
				t.Errorf("%d reads, want %d; want %d warnings: %s", reads, wantReads, warnings, &logged)
			}
		}
		expect("[] []", 2, 2)
		os.WriteFile(file, []byte("search ours\nnameserver 192.0.2.1\n::ffff:"+outside+" db\n"), 0o600)
		expect("[corp] [192.0.2.1:53]db", 1, 2)
		os.Remove(file)
		os.Mkdir(file, 0o700)
		expect("[] []", 2, 4)
	})
}
