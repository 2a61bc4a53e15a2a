package flowlog

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"testing/synctest"
	"time"
)

func edge(from, to string, port uint16) Key {
	return Key{From: Party{Service, from}, To: Party{Service, to}, Protocol: 6, Port: port, Source: from}
}

func query(t testing.TB, l *Log, f Filter) Result {
	t.Helper()
	r, err := l.Query(context.Background(), f)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func (r Result) connections() (n uint64) {
	for _, c := range r.Rows {
		n += c.Connections
	}
	return n
}

func files(t testing.TB, dir string) (n int, size int64) {
	t.Helper()
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			t.Fatal(err)
		}
		size += info.Size()
	}
	return len(entries), size
}

func mustSave(t *testing.T, l *Log) {
	t.Helper()
	if err := l.Save(); err != nil {
		t.Fatal(err)
	}
}

// Random connections, saves, restarts and compactions in virtual time: the log has each connection once.
func TestLogHasWhatWasAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, random := t.TempDir(), rand.New(rand.NewPCG(1, 2))
		l, want := New(dir, 0), make(rows)
		for range 300 {
			k := edge(fmt.Sprint("s", random.IntN(3)), "db", uint16(1+random.IntN(2)))
			bytes := random.Uint64N(1 << 40)
			l.Add(k, 1, bytes)
			want.add(k, Counts{1, bytes, time.Now().Unix(), time.Now().Unix()}, maxRows)
			l.collect(false)
			switch random.IntN(6) {
			case 0:
				mustSave(t, l)
			case 1:
				mustSave(t, l)
				l = New(dir, 0)
			case 2:
				l.tidy()
			}
			time.Sleep(time.Duration(random.IntN(2000)) * time.Second)
		}
		if got := query(t, l, Filter{}); !reflect.DeepEqual(rows(got.Rows), want) || l.Err() != nil {
			t.Errorf("got %v, %v; want %v", got, l.Err(), want)
		}
		if hours, _ := filepath.Glob(filepath.Join(dir, "????????T??.flows")); len(hours) < 24 {
			t.Errorf("%d hours were summed up", len(hours))
		}
	})
}

func TestRunSavesAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "log")
		l := New(dir, time.Hour)
		go l.Run(t.Context())
		time.Sleep(time.Minute)
		if _, err := os.Stat(dir); err == nil {
			t.Error("an idle log has written")
		}
		l.Add(edge("api", "db", 5432), 1, 10)
		time.Sleep(30 * time.Second)
		if got := query(t, New(dir, 0), Filter{}).connections(); got != 1 {
			t.Errorf("a kill after 30 s leaves %d connections", got)
		}
		time.Sleep(time.Hour + 2*tidyInterval)
		if n, _ := files(t, dir); n != 0 {
			t.Errorf("%d files outlive the retention", n)
		}
	})
}

func TestFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, start := New(t.TempDir(), 0), time.Now()
		guest, client, denied := edge("", "shop_db", 5432), edge("", "web", 80), edge("web", "shop_db", 5432)
		guest.From, guest.Source = Party{Guest, "Bob"}, "invite:carol"
		client.From = Party{Outside, "198.51.100.7"}
		denied.Verdict = Denied
		denied.From = ComposeContainer("blog-app-1", "blog", "app")
		for i, k := range []Key{guest, client, denied} {
			l.Add(k, 1<<i, 0)
			mustSave(t, l)
			time.Sleep(time.Hour)
		}
		for f, want := range map[Filter]uint64{
			{}: 7, {To: "shop_db"}: 5, {To: "db"}: 0, {To: "SHOP_*"}: 5, {To: "[s]hop_db"}: 0, {Denied: true}: 4,
			{From: "guest:bob"}: 1, {From: "bob"}: 1, {From: "invite:carol"}: 1, {From: "198.51.100.0/24"}: 2,
			{From: "app"}: 4, {From: "blog_*"}: 4, {From: "blog-app-1"}: 4, {From: "container:*"}: 4, {From: "blog"}: 0,
			{Since: start.Add(time.Minute)}: 6, {Until: start.Add(90 * time.Minute)}: 3,
		} {
			if got := query(t, l, f).connections(); got != want {
				t.Errorf("%+v selects %03b, want %03b", f, got, want)
			}
		}
	})
}

func TestAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(t.TempDir(), 0)
		l.Add(edge("a", "b", 1), 1, 0)
		history := query(t, l, Filter{})
		l.Add(edge("a", "b", 1), 2, 0)
		mustSave(t, l)
		first := l.After(history.Cursor, Filter{})
		if second := l.After(first.Cursor, Filter{}); first.connections() != 2 || second.connections() != 0 || first.Gap {
			t.Errorf("got %+v, then %+v", first, second)
		}
		time.Sleep(2 * recentFor)
		if !l.After(history.Cursor, Filter{}).Gap || l.After(first.Cursor, Filter{}).Gap {
			t.Error("only a cursor that has missed rows has a gap")
		}
	})
}

func TestScansAndFloodsAreSummedUp(t *testing.T) {
	const n = 70_000
	for name, tc := range map[string]struct {
		key   func(i int) Key
		limit int
	}{
		"ports": {func(i int) Key { return edge("scanner", "db", uint16(i)) }, maxPorts + 1},
		"names": {func(i int) Key {
			return Key{Edge{From: Party{Service, "a"}, To: Party{Outside, fmt.Sprint(i)}}, NoName}
		}, maxFailedDestinations + 1},
		"hosts and ports": {func(i int) Key {
			return Key{From: Party{Service, "a"}, To: Party{Outside, fmt.Sprint(i / 100)}, Port: uint16(1 + i%100)}
		}, maxDestinations + 1},
		"clients": {func(i int) Key {
			return Key{From: Party{Outside, fmt.Sprint(i)}, To: Party{Service, "web"}, Port: 80}
		}, maxClients + 1},
		"busy clients": {func(i int) Key {
			return Key{From: Party{Outside, fmt.Sprint(i % (maxClients + 10))}, To: Party{Service, "web"}, Port: 80}
		}, maxClients + 1},
		"services": {func(i int) Key { return edge(fmt.Sprint(i), "db", 1) }, maxRows},
	} {
		l, usual := New(t.TempDir(), 0), edge("api", "db", 5432)
		l.Add(usual, 1, 0)
		for i := range n {
			l.Add(tc.key(i), 1, 0)
		}
		mustSave(t, l)
		if r := query(t, l, Filter{}); len(r.Rows) > tc.limit+1 || r.connections()+r.Omitted != n+1 || r.Rows[usual] == nil {
			t.Errorf("%s: %d rows with %d connections, %d omitted; the usual one is %v", name, len(r.Rows), r.connections(), r.Omitted, r.Rows[usual])
		}
	}
}

func TestDamageCostsOnePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, first := New(t.TempDir(), 0), minuteOf(time.Now().Unix())
		for range 3 {
			l.Add(edge("a", "b", 1), 1, 0)
			mustSave(t, l)
			time.Sleep(time.Minute)
		}
		if err := os.Truncate(l.store.path(first), 20); err != nil {
			t.Fatal(err)
		}
		for _, when := range []string{"by minute", "by hour"} {
			if r := query(t, l, Filter{}); r.connections() != 2 || r.Damaged != 1 {
				t.Errorf("%s: %d connections, %d damaged files", when, r.connections(), r.Damaged)
			}
			time.Sleep(2 * byMinuteFor)
			l.tidy()
		}
	})
}

func TestCrashDuringCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, minute := New(t.TempDir(), 0), minuteOf(time.Now().Unix())
		l.Add(edge("a", "b", 1), 1, 0)
		mustSave(t, l)
		file, _ := os.ReadFile(l.store.path(minute))
		time.Sleep(2 * byMinuteFor)
		l.tidy()
		if err := os.WriteFile(l.store.path(minute), file, 0o600); err != nil {
			t.Fatal(err)
		}
		got := query(t, l, Filter{}).connections()
		l.tidy()
		if n, _ := files(t, l.store.dir); got != 1 || n != 1 {
			t.Errorf("%d connections, %d files", got, n)
		}
	})
}

func TestDiskThatTakesNothing(t *testing.T) {
	blocker := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(blocker, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	l := New(filepath.Join(blocker, "log"), 0)
	l.Add(edge("a", "b", 1), 1, 0)
	if l.Save() == nil || l.Err() == nil {
		t.Fatal("no error")
	}
	if err := os.Remove(blocker); err != nil {
		t.Fatal(err)
	}
	mustSave(t, l)
	if got := query(t, New(l.store.dir, 0), Filter{}).connections(); got != 1 || l.Err() != nil {
		t.Errorf("afterwards: %d connections, %v", got, l.Err())
	}
}

func TestSizeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(t.TempDir(), 0)
		l.store.maxBytes = 200
		for port := range uint16(20) {
			l.Add(edge("a", "b", 1+port), 1, 0)
			mustSave(t, l)
			time.Sleep(time.Minute)
		}
		l.tidy()
		if _, size := files(t, l.store.dir); size > 200 || query(t, l, Filter{}).Rows[edge("a", "b", 20)] == nil {
			t.Errorf("%d bytes are left, or not the newest", size)
		}
	})
}

// A flood costs the precision of the last day before it costs the history.
func TestMinutesAreSummedUpBeforeHistoryGoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(t.TempDir(), 0)
		l.store.maxBytes = 6000
		for range 5 * 60 {
			l.Add(edge("a", "b", 1), 1, 0)
			mustSave(t, l)
			time.Sleep(time.Minute)
		}
		l.tidy()
		if got := query(t, l, Filter{}).connections(); got != 5*60 {
			t.Errorf("%d connections are left", got)
		}
	})
}

// firstFile is a file of format 1.
const firstFile = "ovnd-flows/1\x0a\x04\x03bob\x02db\x0cinvite:carol\x05node1\x02\x00\x01\x01\x02\x03\x06\xb8\x2a\x01\x03\xe8\x07\x01;\xc9\xcf\xee\x89"

func TestFormat(t *testing.T) {
	k := Key{Edge{Party{Guest, "bob"}, Party{Service, "db"}, 6, 5432, "invite:carol", "node1", NoNote, Decision{}}, Denied}
	want, got := rows{k: {3, 1000, 601, 659}}, make(rows)
	if err := decode([]byte(firstFile), 600, func(k Key, c Counts) { got[k] = &c }); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v; a new file is %q", got, err, encode(want, 600))
	}
}

// In a file a note is part of the source.
func TestNotesInFormat(t *testing.T) {
	for note := range numNotes {
		want, got := rows{Key{Source: "api", Note: note}: {1, 2, 3, 4}}, make(rows)
		if err := decode(encode(want, 0), 0, func(k Key, c Counts) { got[k] = &c }); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("note %d: got %v, %v", note, got, err)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(firstFile[len(magic) : len(firstFile)-4]))
	f.Fuzz(func(t *testing.T, body []byte) {
		first, second := make(map[Key]Counts), make(map[Key]Counts)
		if decode(withChecksum(append([]byte(magic), body...)), 60, func(k Key, c Counts) { first[k] = c }) != nil {
			return
		}
		all := make(rows)
		for k, c := range first {
			_, _ = k.From.String(), k.Verdict.String()
			all[k] = &c
		}
		if err := decode(encode(all, 60), 60, func(k Key, c Counts) { second[k] = c }); err != nil || !maps.Equal(first, second) {
			t.Errorf("%v became %v, %v", first, second, err)
		}
	})
}

// BenchmarkMonth queries a month in which each service has used 10 others in every minute.
func BenchmarkMonth(b *testing.B) {
	for _, services := range []int{200, 2000} {
		l := New(b.TempDir(), 0)
		writeMonth(b, &l.store, services)
		l.tidy()
		b.Run(fmt.Sprint("services=", services), func(b *testing.B) {
			for b.Loop() {
				if r := query(b, l, Filter{Since: time.Now().Add(-DefaultRetention), To: "shop_service-7"}); len(r.Rows) != 10 {
					b.Fatalf("%d rows", len(r.Rows))
				}
			}
			_, size := files(b, l.store.dir)
			b.ReportMetric(float64(size)/1e6, "MB")
		})
	}
}

func writeMonth(b *testing.B, s *store, services int) {
	name := func(i int) string { return fmt.Sprint("shop_service-", i%services) }
	template := func(p period) []byte {
		all := make(rows)
		for i := range services * 10 {
			all[edge(name(i/10), name(i/10+i%10+1), 5432)] = &Counts{uint64(100 * p.length), uint64(1e7 * p.length), p.start, p.end() - 1}
		}
		return encode(all, p.start) // its times are relative
	}
	now, minute, hour := time.Now(), template(minuteOf(0)), template(hourOf(0))
	for p := hourOf(now.Add(-DefaultRetention).Unix()); p.start < now.Unix(); p = hourOf(p.end()) {
		periods := map[period][]byte{p: hour}
		if p.end() > now.Add(-byMinuteFor).Unix() {
			clear(periods)
			for m := minuteOf(p.start); m.start < p.end(); m = minuteOf(m.end()) {
				periods[m] = minute
			}
		}
		for p, file := range periods {
			if err := os.WriteFile(s.path(p), file, 0o600); err != nil {
				b.Fatal(err)
			}
		}
	}
}
