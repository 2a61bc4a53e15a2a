package flowtrack

// maxFragments is the number of fragmented datagrams that a table follows at the same
// time.
const maxFragments = 64

// Fragments remembers a value for each of the latest fragmented datagrams, since only the first fragment has
// ports. The zero value is empty.
type Fragments[T any] struct {
	ids    [maxFragments]Key // see [Parsed.DatagramKey]
	values [maxFragments]T
	newest int
}

// Add records the value of a datagram, and forgets the oldest datagram.
func (r *Fragments[T]) Add(id Key, value T) {
	r.newest = (r.newest + 1) % maxFragments
	r.ids[r.newest], r.values[r.newest] = id, value
}

// Find returns the value of a datagram. If the datagram is unknown, Find returns the value of the newest datagram, and
// false.
func (r *Fragments[T]) Find(id Key) (value T, ok bool) {
	for age := range maxFragments {
		if i := (r.newest - age + maxFragments) % maxFragments; r.ids[i] == id {
			return r.values[i], true
		}
	}
	return r.values[r.newest], false
}
