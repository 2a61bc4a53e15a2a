package flowlog

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// saveInterval is the time between two writes. A killed node loses the counts of that time.
	saveInterval = 20 * time.Second
	tidyInterval = 10 * time.Minute
	// recentFor is how long rows stay in memory for [Log.After].
	recentFor = time.Minute
	// maxHeldRows limits the recent rows, and separately the rows that wait for the disk.
	maxHeldRows = 2 * maxRows
)

// A Source has counts of open connections.
type Source interface {
	// Collect passes its counts since the last call to [Log.Add]. With silentToo it also passes zero counts for
	// each open connection without new bytes, so that its row covers this time.
	Collect(now time.Time, silentToo bool)
}

// A Log sums up connections, and keeps the sums on disk. All methods are safe for concurrent use. The methods that
// count never wait for the disk.
type Log struct {
	retention time.Duration

	disk  sync.RWMutex // taken before mu
	store store

	mu        sync.Mutex
	sources   map[Source]struct{}
	current   summary // since the last cut; without times
	recent    []batch
	forgotten int64 // the cursor of the last batch that has left recent
	cursor    int64 // of the last cut
	unsaved   map[period]*summary
	saveErr   error
	tidyErr   error
}

// A batch has the rows that were counted between two calls of cutLocked. It never changes.
type batch struct {
	cursor int64 // Unix time of its cut in nanoseconds, and greater than all earlier cursors
	rows   rows
}

// New returns the log in a directory, which is created when there is something to write. A retention of 0 means
// [DefaultRetention].
func New(dir string, retention time.Duration) *Log {
	retention = cmp.Or(retention, DefaultRetention)
	return &Log{
		retention: retention, store: store{dir: dir, retention: retention, maxBytes: maxBytes},
		sources: make(map[Source]struct{}), unsaved: make(map[period]*summary),
	}
}

// Add counts new connections, and the bytes of new or earlier connections.
func (l *Log) Add(k Key, connections, bytes uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current.add(k, Counts{Connections: connections, Bytes: bytes})
}

// Watch makes the log collect from a source each second, and before each query.
func (l *Log) Watch(s Source) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sources[s] = struct{}{}
}

// Unwatch undoes Watch.
func (l *Log) Unwatch(s Source) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.sources, s)
}

// Run collects and saves until ctx ends, and then saves once more.
func (l *Log) Run(ctx context.Context) {
	var writer sync.WaitGroup
	writer.Go(func() { l.keep(ctx) })
	var last period
	for now := range wakeup.AlignedTicks(ctx.Done(), time.Second) {
		minute := minuteOf(now.Unix())
		l.collect(minute != last)
		last = minute
	}
	writer.Wait()
	_ = l.Save() // nobody is left to tell
}

// keep saves the rows and tidies the files, until ctx ends.
func (l *Log) keep(ctx context.Context) {
	l.tidy()
	tidied := time.Now()
	for now := range wakeup.AlignedTicks(ctx.Done(), saveInterval) {
		if l.Save() != nil || now.Sub(tidied) >= tidyInterval {
			l.tidy()
			tidied = now
		}
	}
}

func (l *Log) tidy() {
	l.disk.Lock()
	defer l.disk.Unlock()
	err := l.store.tidy(time.Now())
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tidyErr = err
}

// collect takes the counts of the sources, and gives all new counts their time.
func (l *Log) collect(silentToo bool) {
	l.mu.Lock()
	sources := slices.Collect(maps.Keys(l.sources))
	l.mu.Unlock()
	now := time.Now()
	for _, s := range sources {
		s.Collect(now, silentToo)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cutLocked(now)
}

// cutLocked makes a batch of the current rows.
func (l *Log) cutLocked(now time.Time) {
	l.cursor = max(l.cursor+1, now.UnixNano())
	if fresh := l.current.rows; len(fresh) > 0 {
		l.current = summary{}
		for _, c := range fresh {
			c.First, c.Last = now.Unix(), now.Unix()
		}
		l.recent = append(l.recent, batch{l.cursor, fresh})
		l.holdLocked(minuteOf(now.Unix()), fresh)
	}
	held := 0
	for i, b := range slices.Backward(l.recent) {
		if held += len(b.rows); held > maxHeldRows || b.cursor < l.cursor-int64(recentFor) {
			l.forgotten = b.cursor
			l.recent = slices.Delete(l.recent, 0, i+1)
			break
		}
	}
}

// holdLocked keeps rows until they are saved. While too many rows wait, new rows count as omitted.
func (l *Log) holdLocked(p period, fresh rows) {
	held := 0
	for other, s := range l.unsaved {
		if held += len(s.rows); held >= maxHeldRows {
			for _, c := range fresh {
				s.add(Key{Verdict: omitted}, Counts{Connections: c.Connections, First: other.start, Last: c.Last})
			}
			return
		}
	}
	if l.unsaved[p] == nil {
		l.unsaved[p] = new(summary)
	}
	l.unsaved[p].merge(&summary{rows: fresh})
}

// Save writes all counts to the disk. After an error they stay in memory for the next call.
func (l *Log) Save() (err error) {
	l.collect(false)
	l.disk.Lock()
	defer l.disk.Unlock()
	l.mu.Lock()
	pending := l.unsaved
	l.unsaved = make(map[period]*summary)
	l.mu.Unlock()
	for p, s := range pending {
		if err = l.store.add(p, s); err != nil {
			break
		}
		delete(pending, p)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	pending, l.unsaved = l.unsaved, pending
	for p, s := range pending { // the rows that were added meanwhile
		l.holdLocked(p, s.rows)
	}
	l.saveErr = err
	return err
}

// Err returns why the files are not up to date, or nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return cmp.Or(l.saveErr, l.tidyErr)
}
