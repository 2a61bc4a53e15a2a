package atomicfile

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

// retryInterval is the time between two attempts to write a postponed file.
const retryInterval = time.Second

// ErrPostponed is wrapped by an error of [Update] after which it goes on trying.
var ErrPostponed = errors.New("the file will be written when that is possible")

var postponed = retries{data: make(map[string][]byte)}

// retries are the files that could not be written.
type retries struct {
	mu    sync.Mutex
	data  map[string][]byte // by path
	timer *time.Timer       // nil: data is empty
}

// Update calls write, which is [Write] or [WriteSynced], for state that the process has in memory and goes on with.
// If that fails for an existing file, as on a full disk, Update keeps data and tries again each second: until it
// succeeds, the file is removed, or Update is called for it again.
func Update(path string, data []byte, write func(string, []byte) error) error {
	postponed.cancel(path)
	err := write(path, data)
	if err == nil || !exists(path) {
		return err
	}
	postponed.add(path, data)
	return fmt.Errorf("%w; %w", err, ErrPostponed)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func (r *retries) cancel(path string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.data, path)
}

func (r *retries) add(path string, data []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.data[path] = data
	if r.timer == nil {
		r.timer = time.AfterFunc(retryInterval, r.retry)
	}
}

func (r *retries) retry() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for path, data := range r.data {
		if !exists(path) || Write(path, data) == nil {
			delete(r.data, path)
		}
	}
	if len(r.data) > 0 {
		r.timer.Reset(retryInterval)
	} else {
		r.timer = nil
	}
}
