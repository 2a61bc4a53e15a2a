package resolver

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxHostsLen is the maximum number of bytes to read from a hosts file. Public block
// lists have up to 10 MB.
const maxHostsLen = 32 << 20

// A HostsFile is the host's /etc/hosts. It checks for changes at most once a second,
// and reads the file again after one. It is safe for concurrent use.
type HostsFile struct {
	log *slog.Logger

	mu     sync.Mutex
	file   watchedFile
	failed bool // the last attempt to read the file failed, and was logged
	addrs  map[string][]netip.Addr
	names  map[netip.Addr]string
}

// NewHostsFile returns the contents of path, usually /etc/hosts. While the file cannot
// be read there are no names, and a warning is written to log unless log is nil.
func NewHostsFile(path string, log *slog.Logger) *HostsFile {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &HostsFile{file: watchedFile{path: path, limit: maxHostsLen}, log: log}
}

// Lookup returns the addresses of a name. The name must be in lower case and without
// the final dot. The caller must not change the slice.
func (h *HostsFile) Lookup(name string) []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refreshLocked()
	return h.addrs[name]
}

// Name returns the first name of an address, or "".
func (h *HostsFile) Name(addr netip.Addr) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refreshLocked()
	return h.names[addr]
}

func (h *HostsFile) refreshLocked() {
	content, changed, err := h.file.poll()
	if !changed {
		return
	}
	if err != nil && !h.failed {
		h.log.Warn("cannot read the hosts file: its names will not resolve in sandboxes", "error", err)
	}
	h.failed = err != nil
	h.addrs, h.names = parseHosts(string(content))
}

// parseHosts reads a hosts(5) file. It skips invalid lines, like the C library.
func parseHosts(content string) (addrs map[string][]netip.Addr, names map[netip.Addr]string) {
	addrs, names = make(map[string][]netip.Addr), make(map[netip.Addr]string)
	for line := range strings.Lines(content) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		addr, err := netip.ParseAddr(fields[0])
		if err != nil || addr.Zone() != "" { // a zone is an interface of the host
			continue
		}
		addr = addr.Unmap()
		if names[addr] == "" {
			names[addr] = fields[1]
		}
		for _, name := range fields[1:] {
			name = directory.CanonicalName(name)
			if !slices.Contains(addrs[name], addr) {
				addrs[name] = append(addrs[name], addr)
			}
		}
	}
	return addrs, names
}
