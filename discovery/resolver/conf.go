package resolver

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// Addr is the address of the resolver in each sandbox.
const Addr = "127.0.0.11"

const (
	dnsPort      = 53
	maxUpstreams = 3        // as in Docker and glibc
	maxConfLen   = 64 << 10 // maximum bytes to read from a resolv.conf
)

// A Conf contains the settings of a resolv.conf(5) that matter to a sandbox.
type Conf struct {
	Servers []netip.Addr // at most three
	Search  []string
	Options []string
}

// noSearch says that there are no search domains, also as --dns-search in Docker.
var noSearch = []string{"."}

// ParseConf reads a resolv.conf. It skips invalid lines, like the C library.
func ParseConf(file []byte) Conf {
	var c Conf
	for line := range strings.Lines(string(file)) {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		switch fields[0] {
		case "nameserver":
			if a, err := netip.ParseAddr(fields[1]); err == nil && len(c.Servers) < maxUpstreams {
				c.Servers = append(c.Servers, a.Unmap())
			}
		case "domain", "search":
			c.Search = fields[1:]
			if slices.Equal(c.Search, noSearch) { // the last line applies
				c.Search = nil
			}
		case "options":
			c.Options = append(c.Options, fields[1:]...)
		}
	}
	return c
}

// defaultServer is the name server of a resolv.conf that names none.
var defaultServer = netip.AddrPortFrom(loopback[0], dnsPort)

// Upstreams returns the addresses and ports of the name servers.
func (c Conf) Upstreams() []netip.AddrPort {
	out := make([]netip.AddrPort, 0, len(c.Servers))
	for _, a := range c.Servers {
		out = append(out, netip.AddrPortFrom(a, dnsPort))
	}
	return out
}

// NdotsSet reports whether there is a valid ndots option; see [Scope].
func (c Conf) NdotsSet() bool {
	return slices.ContainsFunc(c.Options, validNdots)
}

func validNdots(option string) bool {
	value, isNdots := strings.CutPrefix(option, "ndots:")
	n, err := strconv.Atoi(value)
	return isNdots && err == nil && n >= 0
}

// withoutNdots returns c without its ndots options.
func (c Conf) withoutNdots() Conf {
	c.Options = slices.DeleteFunc(slices.Clone(c.Options), func(o string) bool { return strings.HasPrefix(o, "ndots") })
	return c
}

// sandboxTimeout returns the option for the timeout of a sandbox, or "" if c's is long enough. A program there sends one
// question, and waits while the node tries each server: for a search domain that is silent, and then for the name itself.
func (c Conf) sandboxTimeout() string {
	steps := min(len(c.Servers), maxUpstreams)
	if len(c.Search) > 0 && !slices.Equal(c.Search, noSearch) {
		steps *= 2
	}
	if steps < 2 {
		return ""
	}
	each := options{timeout: defaultTimeout}.with(c.Options).timeout
	return fmt.Sprint("timeout:", min(each*time.Duration(steps), maxTimeout).Seconds())
}

func isTimeoutOption(option string) bool { return strings.HasPrefix(option, "timeout:") }

// Sandbox returns the resolv.conf of a sandbox. It contains the sandbox's own resolver,
// c's search domains and options, and ndots:0 unless c has an ndots option. With
// ndots:0, clients first look up a name as it is, before they try the search domains.
// Its timeout is longer than c's, unless own, the options that the user gave the sandbox, set one.
func (c Conf) Sandbox(own ...string) []byte {
	comment := fmt.Sprintf("# Made by ovnd. The node answers here. It forwards other names to:%s\n", join(c.Servers))
	options := make([]string, 0, len(c.Options)+1)
	for _, o := range c.Options {
		if !strings.HasPrefix(o, "ndots") || validNdots(o) {
			options = append(options, o)
		}
	}
	if !c.NdotsSet() {
		options = append(options, "ndots:0")
	}
	if timeout := c.sandboxTimeout(); timeout != "" && !slices.ContainsFunc(own, isTimeoutOption) {
		options = append(slices.DeleteFunc(options, isTimeoutOption), timeout)
	}
	c.Servers, c.Options = []netip.Addr{netip.MustParseAddr(Addr)}, options
	c.Search = withoutRepeats(c.Search) // the resolver expects one question for each domain: see searches
	return append([]byte(comment), c.File()...)
}

// withoutRepeats returns the first spelling of each domain.
func withoutRepeats(domains []string) (out []string) {
	for _, d := range domains {
		if !slices.ContainsFunc(out, func(o string) bool { return directory.CanonicalName(o) == directory.CanonicalName(d) }) {
			out = append(out, d)
		}
	}
	return out
}

// File returns a resolv.conf with these settings.
func (c Conf) File() []byte {
	var b bytes.Buffer
	for _, a := range c.Servers {
		fmt.Fprintf(&b, "nameserver %s\n", a)
	}
	if len(c.Search) > 0 && !slices.Equal(c.Search, noSearch) {
		fmt.Fprintf(&b, "search %s\n", strings.Join(c.Search, " "))
	}
	if len(c.Options) > 0 {
		fmt.Fprintf(&b, "options %s\n", strings.Join(c.Options, " "))
	}
	return b.Bytes()
}

func join(servers []netip.Addr) string {
	if len(servers) == 0 {
		return " " + defaultServer.Addr().String()
	}
	var b strings.Builder
	for _, a := range servers {
		b.WriteString(" " + a.String())
	}
	return b.String()
}

// A HostConf is the host's resolv.conf. It checks for changes at most once a second,
// and reads the file again after one. It is safe for concurrent use.
type HostConf struct {
	// Original returns the content that a file had before this program replaced it. It
	// may be nil. Set it before the first use.
	Original func(file []byte) []byte

	log      *slog.Logger
	hostname func() (string, error)

	mu        sync.Mutex
	file      watchedFile
	failed    bool // the last attempt to read the file failed, and was logged
	conf      Conf // without ndots
	options   []string
	domain    string
	upstreams []netip.AddrPort
}

// NewHostConf returns the settings in path, usually /etc/resolv.conf. While the file
// cannot be read it counts as empty, and a warning is written to log unless log
// is nil.
func NewHostConf(path string, log *slog.Logger) *HostConf {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &HostConf{file: watchedFile{path: path, limit: maxConfLen}, log: log, hostname: os.Hostname}
}

// Conf returns the file's current settings for sandboxes, without its ndots option.
// With a host's ndots:1, clients would look up service web as web.<search domain>
// first, and reach a machine of that name. The caller must not change the slices.
func (h *HostConf) Conf() Conf {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refreshLocked()
	return h.conf
}

// Upstreams returns the name servers in the file, for [Config]. The caller must
// not change the slice.
func (h *HostConf) Upstreams() []netip.AddrPort {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refreshLocked()
	return h.upstreams
}

// Options returns the options in the file, for [Config]. The caller must not change the slice.
func (h *HostConf) Options() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refreshLocked()
	return h.options
}

// LocalDomain returns the domain in the host's name, unless the file has a search line. It is for [Config].
func (h *HostConf) LocalDomain() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refreshLocked()
	return h.domain
}

// Search returns the search domains in the file, for [Config]. The caller must
// not change the slice.
func (h *HostConf) Search() []string { return h.Conf().Search }

func (h *HostConf) refreshLocked() {
	file, changed, err := h.file.poll()
	if !changed {
		return
	}
	if err != nil && !h.failed {
		h.log.Warn("no name servers: names outside the swarm resolve only if one runs on this machine", "error", err)
	}
	h.failed = err != nil
	if h.Original != nil {
		file = h.Original(file)
	}
	conf := ParseConf(file)
	h.conf, h.options, h.upstreams, h.domain = conf.withoutNdots(), conf.Options, conf.Upstreams(), ""
	if !searchLine.Match(file) {
		name, _ := h.hostname() // without a name there is no domain
		_, h.domain, _ = strings.Cut(name, ".")
	}
}

// searchLine matches a line that sets the search domains, even to none.
var searchLine = regexp.MustCompile(`(?m)^\s*(search|domain)[ \t]+\S`)
