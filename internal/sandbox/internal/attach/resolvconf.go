package attach

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// attachResolver opens the resolver's sockets at a free loopback address. In Docker's containers 127.0.0.11 belongs to
// Docker's resolver. It returns the same files as freeResolver.
func attachResolver(s *model.Spec, path string) (*resolvFile, []*os.File, error) {
	f, err := readResolv(path)
	if err != nil {
		return nil, nil, err
	}
	at, _, files, err := freeResolver(f)
	f.ours = bytes.ReplaceAll(s.ResolvConf, []byte(netdev.ResolverAddr.Addr().String()), []byte(at.Addr().String()))
	return f, files, err
}

// maxResolvers limits the connections of one container.
const maxResolvers = 32

// freeResolver opens the resolver's sockets at a loopback address that is not a name server in f, and is higher than the
// addresses of other resolvers. taken lists these addresses: see redirectNames. It returns the same files as
// netdev.OpenSharedResolver.
func freeResolver(f *resolvFile) (at netip.AddrPort, taken []netip.Addr, files []*os.File, err error) {
	var free netip.Addr
	addr := netdev.ResolverAddr.Addr()
	for range maxResolvers {
		switch {
		case f.serves(addr):
		case hasResolver(addr):
			taken, free = append(taken, addr), netip.Addr{}
		case !free.IsValid():
			free = addr
		}
		addr = addr.Next()
	}
	if !free.IsValid() {
		return at, nil, nil, fmt.Errorf("no loopback address from %s on is free for a resolver: a container can be attached at most %d times", netdev.ResolverAddr.Addr(), maxResolvers)
	}
	if at, files, err = netdev.OpenSharedResolver(free); err != nil {
		return at, nil, nil, fmt.Errorf("open the resolver's socket: %w", err)
	}
	return at, taken, files, nil
}

// hasResolver reports whether a resolver has its sockets at an address, with or without NAT. A program that
// listens on a port of all addresses is none.
func hasResolver(addr netip.Addr) bool {
	unused := netdev.ResolverAddr.Addr().Prev()
	for _, port := range []uint16{netdev.ResolverSocket(addr).Port(), netdev.ResolverAddr.Port()} {
		if inUse(netip.AddrPortFrom(addr, port)) && !inUse(netip.AddrPortFrom(unused, port)) {
			return true
		}
	}
	return false
}

func inUse(at netip.AddrPort) bool {
	files, err := netdev.OpenResolverAt(at)
	sys.CloseFiles(files)
	return errors.Is(err, unix.EADDRINUSE)
}

// A resolvFile is a resolv.conf that is replaced while attached. Containers that share
// a namespace share the file by a mount, so it is written in place. The original lines
// stay in it as comments, so that they can be restored after a kill.
type resolvFile struct {
	path      string // empty: none
	was, ours []byte
}

const resolvMark = "#ovnd# "

// readResolv reads the original file, even if it is replaced at the moment.
func readResolv(path string) (*resolvFile, error) {
	f := &resolvFile{path: path}
	if path == "" {
		return f, nil
	}
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	f.was = UnmarkResolv(b)
	return f, nil
}

// UnmarkResolv returns the original of a file that MarkResolv created, and other files
// unchanged.
func UnmarkResolv(b []byte) []byte {
	if !bytes.HasPrefix(b, []byte(resolvMark)) {
		return b
	}
	var was []byte
	for line := range bytes.Lines(b) {
		if rest, marked := bytes.CutPrefix(line, []byte(resolvMark)); marked {
			was = append(was, rest...)
		}
	}
	// The first line explains the file.
	_, was, _ = bytes.Cut(was, []byte("\n"))
	return was
}

// MarkResolv returns the replacement, after the original as comments.
func MarkResolv(was, ours []byte) []byte {
	out := []byte(resolvMark + "replaced by ovnd while attached; the original follows\n")
	for line := range bytes.Lines(was) {
		out = append(append(out, resolvMark...), line...)
	}
	if len(was) > 0 && was[len(was)-1] != '\n' {
		out = append(out, '\n')
	}
	return append(out, ours...)
}

// serves reports whether the original file names a resolver at addr.
func (f *resolvFile) serves(addr netip.Addr) bool {
	for line := range strings.Lines(string(f.was)) {
		if w := strings.Fields(line); len(w) > 1 && w[0] == "nameserver" && w[1] == addr.String() {
			return true
		}
	}
	return false
}

func (f *resolvFile) replace() error {
	if f.path == "" || len(f.ours) == 0 {
		return nil
	}
	if err := os.WriteFile(f.path, MarkResolv(f.was, f.ours), 0o644); err != nil {
		return fmt.Errorf("names: %w", err)
	}
	return nil
}

// restore restores the original, unless another program has changed the file.
func (f *resolvFile) restore() {
	if f.path == "" {
		return
	}
	if b, err := os.ReadFile(f.path); err == nil && bytes.Equal(b, MarkResolv(f.was, f.ours)) {
		_ = os.WriteFile(f.path, f.was, 0o644) // if this fails, the comments still contain the original
	}
}
