package flowlog

// Limits of the rows of one minute or hour. Beyond each limit except the last, rows are summed up under a wildcard.
const (
	maxPorts              = 64   // between two parties, for each verdict
	maxDestinations       = 512  // outside hosts that one client has reached
	maxFailedDestinations = 128  // outside hosts of one client, for each verdict other than OK
	maxClients            = 1024 // outside clients of one server
	maxRows               = 1 << 16
)

// rows are counts by key.
type rows map[Key]*Counts

// add adds counts to a row. If the row is new and there are limit rows already, add counts the connections as omitted.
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
	if s.rows == nil {
		s.rows, s.groups = make(rows), make(map[Key]int)
	}
	row := s.rows[k]
	for i := 0; i < len(wildcards) && row == nil; i++ {
		if wider, limit := wildcards[i](k); wider != k && s.groups[wider] >= limit {
			k, row = wider, s.rows[wider]
		}
	}
	if row != nil {
		row.add(c)
		return
	}
	if s.rows.add(k, c, maxRows); s.rows[k] == nil {
		return
	}
	for _, wildcard := range wildcards {
		if wider, _ := wildcard(k); wider != k {
			s.groups[wider]++
		}
	}
}

// Each of wildcards returns the key under which rows like k are summed up, and the number of such rows from which the
// summing begins. A function that does not apply returns k itself.
var wildcards = [...]func(k Key) (wider Key, limit int){
	func(k Key) (Key, int) {
		if k.Port != 0 {
			k.Port, k.Decision = 0, k.Decision.summed()
		}
		return k, maxPorts
	},
	func(k Key) (Key, int) {
		if k.To.Kind == Outside && k.Verdict < omitted {
			k.To, k.Port = Many, 0
			k.Decision = k.Decision.summed()
		}
		if k.Verdict == OK {
			return k, maxDestinations
		}
		return k, maxFailedDestinations
	},
	func(k Key) (Key, int) {
		if k.From.Kind == Outside && k.Verdict < omitted {
			k.From, k.Source = Many, ""
		}
		return k, maxClients
	},
}

func (s *summary) merge(other *summary) {
	for k, c := range other.rows {
		s.add(k, *c)
	}
}
