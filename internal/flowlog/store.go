package flowlog

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

const (
	// DefaultRetention is how long rows are kept.
	DefaultRetention = 30 * 24 * time.Hour
	// byMinuteFor is the age after which the minutes of an hour are summed up.
	byMinuteFor = 24 * time.Hour
	// maxBytes limits all files together. The oldest go first.
	maxBytes = 1 << 30

	// Names of files, in UTC.
	minuteLayout = "20060102T1504.flows"
	hourLayout   = "20060102T15.flows"
)

// A period is a minute or an hour.
type period struct{ start, length int64 } // Unix time, seconds

func minuteOf(unix int64) period { return period{unix - unix%60, 60} }
func hourOf(unix int64) period   { return period{unix - unix%3600, 3600} }

func (p period) end() int64   { return p.start + p.length }
func (p period) isHour() bool { return p == hourOf(p.start) }

func (p period) fileName() string {
	if p.isHour() {
		return time.Unix(p.start, 0).UTC().Format(hourLayout)
	}
	return time.Unix(p.start, 0).UTC().Format(minuteLayout)
}

func periodOf(fileName string) (p period, ok bool) {
	if t, err := time.Parse(minuteLayout, fileName); err == nil {
		p = minuteOf(t.Unix())
	} else if t, err := time.Parse(hourLayout, fileName); err == nil {
		p = hourOf(t.Unix())
	}
	return p, p.length > 0 && p.fileName() == fileName
}

// A store is a directory with a file for each period that had connections. Each file is replaced as a whole, so
// damage costs only its period. The file of an hour overrides those of its minutes.
type store struct {
	dir       string
	retention time.Duration
	maxBytes  int64
}

func (s *store) path(p period) string { return filepath.Join(s.dir, p.fileName()) }

// periods returns the periods that have files, the oldest first, and the names of files that a crash has left.
func (s *store) periods() (list []period, leftovers []string, err error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	}
	for _, e := range entries {
		if p, ok := periodOf(e.Name()); ok {
			list = append(list, p)
		} else if strings.HasSuffix(e.Name(), atomicfile.TempSuffix) {
			leftovers = append(leftovers, e.Name())
		}
	}
	slices.SortFunc(list, func(a, b period) int { return cmp.Or(cmp.Compare(a.start, b.start), cmp.Compare(b.length, a.length)) })
	var hour period
	return slices.DeleteFunc(list, func(p period) bool {
		if p.isHour() {
			hour = p
		} else if hourOf(p.start) == hour {
			leftovers = append(leftovers, p.fileName())
			return true
		}
		return false
	}), leftovers, err
}

// read calls each for the rows of a period. A damaged file has one row that says so.
func (s *store) read(p period, each func(Key, Counts)) error {
	file, err := os.ReadFile(s.path(p))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil && !isDamage(err):
		return err
	case err != nil || decode(file, p.start, each) != nil:
		each(Key{Verdict: damaged}, Counts{Connections: 1, First: p.start, Last: p.end() - 1})
	}
	return nil
}

// isDamage reports whether a file was opened, and then could not be read.
func isDamage(err error) bool {
	failed, ok := errors.AsType[*fs.PathError](err)
	return ok && failed.Op == "read"
}

// add adds rows to the file of their minute.
func (s *store) add(p period, more *summary) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	if _, err := os.Stat(s.path(hourOf(p.start))); err == nil { // the clock was set back
		p = hourOf(p.start)
	}
	var all summary
	if err := s.read(p, all.add); err != nil {
		return err
	}
	all.merge(more)
	return atomicfile.Write(s.path(p), encode(all.rows, p.start))
}

// tidy removes old files, and sums up minutes. It changes nothing if there is nothing to do.
func (s *store) tidy(now time.Time) error {
	list, leftovers, err := s.periods()
	for _, name := range leftovers {
		err = cmp.Or(err, os.Remove(filepath.Join(s.dir, name)))
	}
	expired := s.expired(list, now)
	for _, p := range list[:expired] {
		err = cmp.Or(err, os.Remove(s.path(p)))
	}
	minutes := make(map[period][]period)
	for _, p := range list[expired:] {
		if hour := hourOf(p.start); p != hour && hour.end() <= now.Add(-byMinuteFor).Unix() {
			minutes[hour] = append(minutes[hour], p)
		}
	}
	for hour, some := range minutes {
		err = cmp.Or(err, s.compact(hour, some))
	}
	return err
}

// expired returns how many of the oldest periods are beyond the limits of age and size.
func (s *store) expired(list []period, now time.Time) int {
	var size int64
	for i, p := range slices.Backward(list) {
		if info, err := os.Stat(s.path(p)); err == nil {
			size += info.Size()
		}
		if size > s.maxBytes || p.end() <= now.Add(-s.retention).Unix() {
			return i + 1
		}
	}
	return 0
}

// compact replaces the files of some minutes by that of their hour.
func (s *store) compact(hour period, minutes []period) error {
	var all summary
	for _, p := range minutes {
		if err := s.read(p, all.add); err != nil {
			return err
		}
	}
	if err := atomicfile.WriteSynced(s.path(hour), encode(all.rows, hour.start)); err != nil {
		return err
	}
	for _, p := range minutes {
		_ = os.Remove(s.path(p)) // else it is a leftover
	}
	return nil
}
