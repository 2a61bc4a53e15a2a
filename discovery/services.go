package discovery

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// serviceTable is the NetworkDB table of records.ServiceRecord, on swarmNetwork.
const serviceTable = "ovnd_service_table"

const (
	// maxServices limits the number of service records that are stored, from all
	// managers together.
	maxServices = 1 << 17
	// handoverDelay is how long records of managers that left gossip are kept after
	// another manager has started to publish services, because it may not have
	// published all of them yet.
	handoverDelay = 4 * time.Second
)

// ServiceNames are the names of a service on its networks.
type ServiceNames struct {
	ID, Name string
	Networks map[string][]string // network ID → aliases there
	Hosts    directory.SlotHosts
}

// services are the names of the swarm's services, as managers publish them. With them
// the resolver does not send queries for services without tasks to outside servers.
// Discovery's lock guards them.
type services struct {
	own   map[string][]byte                 // entries that this node publishes, by key of the table
	heard map[string]*records.ServiceRecord // by key; including those of managers that left
	since map[string]time.Time              // by gossip name, when a manager began to publish
	left  map[string]bool                   // keys whose manager has left gossip

	ownEnded []string        // see PublishEndedTasks
	ended    map[string]bool // IDs of such tasks, from any manager

	changed bool // since the last update of ended, and of the networks' names
}

func newServices() services {
	return services{
		heard: make(map[string]*records.ServiceRecord), since: make(map[string]time.Time), left: make(map[string]bool),
	}
}

// PublishServices announces the names of the swarm's services to all nodes, so that the
// names of services without tasks are known. Managers call it. The list replaces the
// previous one; nil means that this node is no longer a manager.
func (d *Discovery) PublishServices(list []ServiceNames) error {
	var own map[string][]byte
	if list != nil {
		own = make(map[string][]byte, len(list)+1)
		_ = marshalService(own, "", &records.ServiceRecord{}) // only names can be refused
	}
	for _, s := range list {
		r := &records.ServiceRecord{Name: s.Name, HostPattern: s.Hosts.Pattern, LastSlot: s.Hosts.Last}
		for _, id := range slices.Sorted(maps.Keys(s.Networks)) {
			r.Networks = append(r.Networks, &records.ServiceRecord_Network{Id: id, Aliases: s.Networks[id]})
		}
		err := checkID(s.ID)
		if err == nil {
			err = marshalService(own, s.ID, r)
		}
		if err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.services.own, d.services.changed = own, true
	wakeup.Signal(d.wake)
	return nil
}

// PublishEndedTasks announces the IDs of the tasks that the managers have ended on nodes that are down. Their endpoints
// no longer count as lost. The leader calls it, and the list replaces the previous one.
func (d *Discovery) PublishEndedTasks(ids []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.Equal(ids, d.services.ownEnded) {
		d.services.ownEnded, d.services.changed = ids, true
		wakeup.Signal(d.wake)
	}
}

func marshalService(records map[string][]byte, id string, r *records.ServiceRecord) error {
	r.Present = true
	b, err := proto.Marshal(r)
	if err == nil {
		_, err = parseService(b) // the others would refuse it
	}
	records[id] = b
	return err
}

func parseService(b []byte) (*records.ServiceRecord, error) {
	if len(b) > maxRecord {
		return nil, fmt.Errorf("service record is too large: %d bytes", len(b))
	}
	r := new(records.ServiceRecord)
	if err := proto.Unmarshal(b, r); err != nil {
		return nil, fmt.Errorf("service record: %w", err)
	}
	if err := checkNames(r.Name, r.EndedTask, r.HostPattern); err != nil {
		return nil, err
	}
	for _, n := range r.Networks {
		if len(n.Aliases) > maxAliases {
			return nil, fmt.Errorf("service record has too many aliases: %d", len(n.Aliases))
		}
		if err := checkNames(append(n.Aliases, n.Id)...); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// serviceEntriesLocked adds the entries that this node publishes on swarmNetwork.
func (d *Discovery) serviceEntriesLocked(entries map[string]entry) {
	for id, b := range d.services.own {
		entries[id+"."+d.name] = entry{service: b}
	}
	for _, id := range d.services.ownEnded {
		b, _ := proto.Marshal(&records.ServiceRecord{Present: true, EndedTask: id}) // SwarmKit's IDs are valid text
		entries[id+"."+d.name] = entry{service: b}
	}
}

// learnService handles an event of serviceTable.
func (l *loop) learnService(ev networkdb.WatchEvent) {
	if ev.NetworkID != swarmNetwork {
		return
	}
	_, manager, _ := strings.Cut(ev.Key, ".")
	present := ev.Value != nil || slices.Contains(l.gossip.nodesOf(swarmNetwork), manager)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.services.learn(ev.Key, manager, ev.Value, present, time.Now()); err != nil {
		l.refused(swarmNetwork, ev.Key, err)
	}
}

// learn stores the record of a manager; value is nil if it was deleted. If the manager
// has left gossip (present is false), its records are kept until another one publishes.
func (s *services) learn(key, manager string, value []byte, present bool, now time.Time) error {
	if value == nil {
		if _, known := s.heard[key]; known && !present {
			s.left[key] = true
			delete(s.since, manager)
			return nil
		}
		delete(s.heard, key)
		delete(s.left, key)
		if key == "."+manager { // each manager has this record
			delete(s.since, manager)
		}
		s.changed = true
		return nil
	}
	r, err := parseService(value)
	if err != nil {
		return err
	}
	if _, known := s.heard[key]; !known && len(s.heard) >= maxServices {
		return fmt.Errorf("more than %d service records", maxServices)
	}
	if _, known := s.since[manager]; !known {
		s.since[manager] = now
	}
	s.heard[key], s.changed = r, true
	delete(s.left, key)
	return nil
}

// expire removes the records of managers that have left, once another one has had time
// to publish its own.
func (s *services) expire(publishes bool, now time.Time) {
	if len(s.left) == 0 {
		return
	}
	for _, since := range s.since {
		publishes = publishes || now.Sub(since) >= handoverDelay
	}
	if !publishes {
		return
	}
	for key := range s.left {
		delete(s.heard, key)
	}
	clear(s.left)
	s.changed = true
}

// isHandingOver reports whether records will expire without a further event.
func (s *services) isHandingOver() bool { return len(s.left) > 0 && len(s.since) > 0 }

// forgetAll marks all records as those of managers that left, because gossip starts
// again.
func (s *services) forgetAll() {
	clear(s.since)
	for key := range s.heard {
		s.left[key] = true
	}
}

// publishedNames are the names that managers have published for one network: see [directory.Snapshot].
type publishedNames struct {
	services map[string]struct{}
	hosts    []directory.SlotHosts
}

// names returns the published names of the joined networks, by network.
func (s *services) names(joined map[string]*network) map[string]*publishedNames {
	names := make(map[string]*publishedNames, len(joined))
	for id := range joined {
		names[id] = &publishedNames{services: make(map[string]struct{})}
	}
	add := func(r *records.ServiceRecord) {
		for _, n := range r.Networks {
			on := names[n.Id]
			if on == nil {
				continue
			}
			if r.HostPattern != "" {
				on.hosts = append(on.hosts, directory.SlotHosts{Service: r.Name, Pattern: r.HostPattern, Last: r.LastSlot})
			}
			for _, name := range append([]string{r.Name}, n.Aliases...) {
				if name != "" {
					on.services[strings.ToLower(name)] = struct{}{}
				}
			}
		}
	}
	for _, r := range s.heard {
		add(r)
	}
	for _, b := range s.own {
		if r, err := parseService(b); err == nil {
			add(r)
		}
	}
	for _, on := range names {
		slices.SortFunc(on.hosts, directory.SlotHosts.Compare)
		on.hosts = slices.Compact(on.hosts)
	}
	return names
}

// endedTasks returns the IDs of the tasks that managers have published as ended.
func (s *services) endedTasks() map[string]bool {
	ended := make(map[string]bool)
	for _, id := range s.ownEnded {
		ended[id] = true
	}
	for _, r := range s.heard {
		if r.EndedTask != "" {
			ended[r.EndedTask] = true
		}
	}
	return ended
}

// updateServices updates the ended tasks, and the names of services on all networks.
func (l *loop) updateServices() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.services.expire(l.services.own != nil, time.Now())
	if !l.services.changed {
		return
	}
	l.services.changed, l.services.ended = false, l.services.endedTasks()
	for id, names := range l.services.names(l.networks) {
		if n := l.networks[id]; !maps.Equal(names.services, n.published.services) || !slices.Equal(names.hosts, n.published.hosts) {
			n.published = *names
			l.markDirty(id)
		}
	}
}
