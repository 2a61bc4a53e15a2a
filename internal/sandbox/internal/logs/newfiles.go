package logs

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// newFiles tells followers of new log files. A fast writer removes a file before a follower's next poll. All followers
// share one inotify instance, because a user may have only 128.
var newFiles fileWatcher

type fileWatcher struct {
	mu      sync.Mutex
	inotify *os.File // nil while there are no watches
	fd      int
	watches map[*fileWatch]struct{}
}

type fileWatch struct {
	prefix  string // of the files' names
	created func()
}

// watch calls created after each new file of a log, until stop returns. Without inotify it never does.
func (w *fileWatcher) watch(cfg Config, created func()) (stop func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inotify == nil {
		fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		if err != nil {
			return func() {}
		}
		w.inotify, w.fd, w.watches = os.NewFile(uintptr(fd), "inotify"), fd, make(map[*fileWatch]struct{})
		go w.readEvents(w.inotify)
	}
	_, _ = unix.InotifyAddWatch(w.fd, filepath.Dir(cfg.Path), unix.IN_CREATE) // the follower polls too
	one := &fileWatch{filepath.Base(cfg.Path) + ".", created}
	w.watches[one] = struct{}{}
	return func() { w.remove(one) }
}

func (w *fileWatcher) remove(one *fileWatch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if delete(w.watches, one); len(w.watches) == 0 {
		go w.inotify.Close() // the kernel takes milliseconds
		w.inotify = nil
	}
}

func (w *fileWatcher) readEvents(inotify *os.File) {
	for buf := make([]byte, 4096); ; {
		n, err := inotify.Read(buf)
		if err != nil {
			return
		}
		for rest := buf[:n]; len(rest) > 0; {
			const header = unix.SizeofInotifyEvent // it ends with the length of the name
			end := header + binary.NativeEndian.Uint32(rest[header-4:])
			w.notify(string(bytes.TrimRight(rest[header:end], "\x00")))
			rest = rest[end:]
		}
	}
}

func (w *fileWatcher) notify(name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for one := range w.watches {
		if strings.HasPrefix(name, one.prefix) {
			one.created()
		}
	}
}
