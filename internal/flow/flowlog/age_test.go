package flowlog

import (
	"testing"
	"time"
)

func TestExpiryDistrustsTheClock(t *testing.T) {
	const day = 24 * time.Hour
	today := time.Date(2030, 6, 1, 0, 0, 0, 0, time.UTC)
	// days returns an hour of each day from first to last, which count from today.
	days := func(first, last int) (list []period) {
		for d := first; d <= last; d++ {
			list = append(list, hourOf(today.AddDate(0, 0, d).Unix()))
		}
		return list
	}
	for name, c := range map[string]struct {
		list        []period
		clock, runs time.Duration
		want        int
	}{
		"right clock, just started":  {list: days(-40, -1), want: 10},
		"a year ahead":               {list: days(-29, -1), clock: 365 * day},
		"a year ahead, for a week":   {list: append(days(-20, -1), days(365, 371)...), clock: 365 * day, runs: 7 * day},
		"a week ahead":               {list: days(-29, -1), clock: 7 * day},
		"in 1970":                    {list: days(-29, -1), clock: -today.Sub(time.Unix(0, 0))},
		"right again":                {list: append(days(-31, -1), days(365, 400)...), want: 1},
		"after a rest":               {list: days(-110, -100), runs: 29 * day},
		"a retention after the rest": {list: days(-110, -100), runs: 30 * day, want: 11},
	} {
		s, start := store{retention: DefaultRetention}, today.Add(c.clock)
		s.expired(c.list, start)
		if got := s.expired(c.list, start.Add(c.runs)); got != c.want {
			t.Errorf("%s: %d files expire, want %d", name, got, c.want)
		}
	}
}
