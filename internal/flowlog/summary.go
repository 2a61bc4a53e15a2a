package flowlog

// Limits of the rows of one minute or hour. Beyond the first three, rows are summed up under a wildcard.
const (
	maxPorts        = 64   // between two parties, for each verdict
	maxDestinations = 512  // outside, of one client, for each verdict
	maxClients      = 1024 // outside, of one server
	maxRows         = 1 << 16
)

// rows are counts by key.
type rows map[Key]*Counts

// add adds counts to a row. If that would be one more than limit, it counts them as omitted.
func (r rows) add(k Key, c Counts, limit int) {
	row := r[k]
	if row == nil && len(r) >= limit && k.Verdict < omitted {
		r.add(Key{Verdict: omitted}, c, limit)
		return
	}
	if row == nil {
		row = new(Counts)
		r[k] = row
	}
	row.add(c)
}

// A summary has the rows of some time, within the limits. The zero value is empty.
type summary struct {
	rows   rows
	groups map[Key]int // rows, by the key that their wildcard would have
}

func (s *summary) add(k Key, c Counts) {
	if row := s.rows[k]; row != nil {
		row.add(c)
		return
	}
	if s.rows == nil {
		s.rows, s.groups = make(rows), make(map[Key]int)
	}
	if len(s.rows) < maxRows && k.Verdict < omitted {
		k = s.admit(k)
	}
	s.rows.add(k, c, maxRows)
}

// admit returns the key under which a new row is counted: its own, or one with wildcards.
func (s *summary) admit(k Key) Key {
	if k.Port != 0 {
		wider := k
		wider.Port = 0
		k = s.within(maxPorts, k, wider)
	}
	if k.To.Kind == Outside {
		wider := k
		wider.To, wider.Port = Many, 0
		k = s.within(maxDestinations, k, wider)
	}
	if k.From.Kind == Outside {
		wider := k
		wider.From, wider.Source = Many, ""
		k = s.within(maxClients, k, wider)
	}
	return k
}

// within returns k if it has a row, or if fewer than limit rows share the key wider. Otherwise it returns wider.
func (s *summary) within(limit int, k, wider Key) Key {
	switch n, known := s.groups[wider]; {
	case k == wider || s.rows[k] != nil:
	case n >= limit:
		return wider
	case known || len(s.groups) < 2*maxRows:
		s.groups[wider]++
	}
	return k
}

func (s *summary) merge(other *summary) {
	for k, c := range other.rows {
		s.add(k, *c)
	}
}
