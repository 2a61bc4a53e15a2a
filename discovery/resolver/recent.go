package resolver

// maxRecent allows A and AAAA for 1,000 slots.
const maxRecent = 2048

// recent remembers something about each of a client's latest questions, at least maxRecent of them. The zero value
// is ready to use. It is not safe for concurrent use.
type recent[V any] struct {
	newer, older map[recentKey]V // when newer is full, it replaces older
}

type recentKey struct {
	name  string
	qtype uint16
}

func (r *recent[V]) put(name string, qtype uint16, value V) {
	if r.newer == nil || len(r.newer) >= maxRecent {
		r.newer, r.older = make(map[recentKey]V), r.newer
	}
	r.newer[recentKey{name, qtype}] = value
}

// get returns the zero value for an unknown question.
func (r *recent[V]) get(name string, qtype uint16) V {
	if value, ok := r.newer[recentKey{name, qtype}]; ok {
		return value
	}
	return r.older[recentKey{name, qtype}]
}
