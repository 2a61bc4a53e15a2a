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
	"github.com/ovnd/ovnd/internal/disk/statedir"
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
// damage costs only its period. The file of an hour overrides the files of its minutes.
type store struct {
	dir       string
	retention time.Duration
	maxBytes  int64
	clock     clockWatch
}

func (s *store) path(p period) string { return filepath.Join(s.dir, p.fileName()) }

// periods returns the periods that have files, the oldest first, and the names of files that no longer count.
func (s *store) periods() (list []period, leftovers []string, err error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	}
	for _, e := range entries {
		if p, ok := periodOf(e.Name()); ok {
			list = append(list, p)
		} else if strings.HasSuffix(e.Name(), atomicfile.TempSuffix) && statedir.FlowLog.Owns(s.dir, filepath.Join(s.dir, e.Name())) {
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

// read calls each for the rows of a period. For a damaged file it yields one row with the verdict damaged.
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
	return atomicfile.WriteCache(s.path(p), encode(all.rows, p.start))
}

// tidy sums up minutes, and removes old files. It changes nothing if there is nothing to do.
func (s *store) tidy(now time.Time) error {
	list, _, err := s.periods()
	precise := byMinuteFor
	if s.beyond(list, s.maxBytes/2) > 0 { // so that a flood does not push the history out
		precise = 0
	}
	minutes := make(map[period][]period)
	for _, p := range list {
		if hour := hourOf(p.start); p != hour && hour.end() <= now.Add(-precise).Unix() {
			minutes[hour] = append(minutes[hour], p)
		}
	}
	for hour, some := range minutes {
		err = cmp.Or(err, s.compact(hour, some))
	}
	return cmp.Or(s.removeOld(now), err)
}

// removeOld removes the files that are beyond the limits of age and size, or of no use.
func (s *store) removeOld(now time.Time) error {
	list, names, err := s.periods()
	for _, p := range list[:max(s.beyond(list, s.maxBytes), s.expired(list, now))] {
		names = append(names, p.fileName())
	}
	for _, name := range names {
		err = cmp.Or(err, os.Remove(filepath.Join(s.dir, name)))
	}
	return err
}

// beyond returns how many of the oldest periods have to go so that the other periods fit into room bytes.
func (s *store) beyond(list []period, room int64) int {
	for i, p := range slices.Backward(list) {
		if info, err := os.Stat(s.path(p)); err == nil {
			room -= info.Size()
		}
		if room < 0 {
			return i + 1
		}
	}
	return 0
}

// compact writes the file of an hour, which makes the files of its minutes obsolete.
func (s *store) compact(hour period, minutes []period) error {
	var all summary
	for _, p := range minutes {
		if err := s.read(p, all.add); err != nil {
			return err
		}
	}
	return atomicfile.Write(s.path(hour), encode(all.rows, hour.start))
}
