package allowlist

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/stall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
)

// minAppends is the least number of lines that may be appended before the file is rewritten.
const minAppends = 1024

// A lookupFile keeps a task's lookups for the node's next process. It has a line "ADDRESS NAME" for each, oldest
// first. A line is written before the task gets the answer. Tasks end with their machine, so nothing is synced.
type lookupFile struct {
	path    string // empty if nothing is saved
	lookups *flowlog.Lookups
	warn    func(error)
	disk    stall.Guard // an answer must not wait for a stalled disk

	mu      sync.Mutex
	active  bool // answers go to the file
	appends int  // lines that may be added before it is written anew
	warned  bool
}

func (f *lookupFile) load() {
	if f.path == "" {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	data, err := os.ReadFile(f.path)
	if !errors.Is(err, fs.ErrNotExist) {
		f.checkLocked(err)
	}
	for line := range strings.Lines(string(data)) {
		line, complete := strings.CutSuffix(line, "\n")
		text, name, _ := strings.Cut(line, " ")
		if addr, err := netip.ParseAddr(text); err == nil && complete && policy.IsHostName(name) {
			f.lookups.Add(name, addr)
		}
	}
}

func (f *lookupFile) save() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.path == "" || f.active {
		return
	}
	f.active, f.appends = true, 0 // the first answer creates the file
	if len(f.lookups.All()) > 0 {
		f.checkLocked(f.rewriteLocked())
	}
}

func (f *lookupFile) rewriteLocked() error {
	all := f.lookups.All()
	var lines []byte
	for _, l := range all {
		lines = appendLine(lines, l.Name, l.Addr)
	}
	f.appends = max(len(all), minAppends)
	return f.writeLocked(func() error {
		return cmp.Or(os.MkdirAll(filepath.Dir(f.path), 0o700), atomicfile.WriteCache(f.path, lines))
	})
}

func (f *lookupFile) writeLocked(write func() error) error {
	err := f.disk.Do(stall.Patience, write)
	if errors.Is(err, stall.ErrStalled) {
		f.appends = 0 // the file may lack lines, so the next answer writes it anew
	}
	return err
}

func (f *lookupFile) add(name string, addrs []netip.Addr) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.appends -= len(addrs)
	switch {
	case !f.active:
	case f.appends < 0:
		f.checkLocked(f.rewriteLocked())
	default:
		f.checkLocked(f.appendLocked(name, addrs))
	}
}

func (f *lookupFile) appendLocked(name string, addrs []netip.Addr) error {
	var lines []byte
	for _, addr := range addrs {
		lines = appendLine(lines, name, addr)
	}
	return f.writeLocked(func() error {
		file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600) //nolint:forbidigo // tasks end with their machine
		if err != nil {
			return err
		}
		_, err = file.Write(lines)
		return errors.Join(err, file.Close())
	})
}

// appendLine appends the line for one lookup. It skips names that are not valid in a list.
func appendLine(lines []byte, name string, addr netip.Addr) []byte {
	if !policy.IsHostName(name) {
		return lines
	}
	return fmt.Appendf(lines, "%s %s\n", addr, name)
}

func (f *lookupFile) checkLocked(err error) {
	if err != nil && !f.warned {
		f.warned = true
		f.warn(err)
	}
}

func (f *lookupFile) remove() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.active = false
	if f.path == "" {
		return
	}
	for _, path := range []string{f.path, f.path + atomicfile.TempSuffix} {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			f.checkLocked(err)
		}
	}
}
