package apiserver

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
)

// listQuery is the parsed query of GET /containers/json.
type listQuery struct {
	all     bool
	limit   int // 0: none
	filters filters
	exited  []int
	task    *bool
	ports   map[string]map[string]bool // by filter, publish or expose: "80/tcp" and so on
	images  map[string]bool            // IDs of the images that match the filter ancestor
}

func parseListQuery(r *http.Request) (listQuery, error) {
	var q listQuery
	query := r.URL.Query()
	q.all = isTrue(query.Get("all"))
	var err error
	if s := query.Get("limit"); s != "" {
		if q.limit, err = strconv.Atoi(s); err != nil {
			return q, invalid("invalid value for limit: %q", s)
		}
	}
	q.filters, err = parseFilters(query.Get("filters"), "ancestor", "annotation", "before", "exited", "expose", "health", "id", "is-task",
		"label", "name", "network", "publish", "since", "status", "volume")
	if err != nil {
		return q, err
	}
	return q, q.parseTerms()
}

// parseTerms checks the filters whose terms are not plain text.
func (q *listQuery) parseTerms() error {
	for _, s := range q.filters["status"] {
		if err := container.ValidateContainerState(container.ContainerState(s)); err != nil {
			return invalid("invalid filter 'status=%s': %w", s, err)
		}
		q.all = true
	}
	for _, s := range q.filters["health"] {
		if err := container.ValidateHealthStatus(container.HealthStatus(s)); err != nil {
			return invalid("invalid filter 'health=%s': %w", s, err)
		}
	}
	for _, s := range q.filters["exited"] {
		code, err := strconv.Atoi(s)
		if err != nil {
			return invalid("invalid filter 'exited=%s': want an exit code", s)
		}
		q.exited = append(q.exited, code)
		q.all = true
	}
	if s, ok, err := q.filters.one("is-task"); err != nil {
		return err
	} else if ok {
		task, err := strconv.ParseBool(s)
		if err != nil {
			return invalid("invalid filter 'is-task=%s': want true or false", s)
		}
		q.task = &task
	}
	q.ports = map[string]map[string]bool{}
	for _, key := range []string{"publish", "expose"} {
		for _, s := range q.filters[key] {
			if err := q.parsePorts(key, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// parsePorts reads "80", "80/udp" or "8000-8080/tcp".
func (q *listQuery) parsePorts(key, s string) error {
	ports, err := network.ParsePortRange(s)
	if err != nil {
		return invalid("invalid filter '%s=%s': %w", key, s, err)
	}
	if q.ports[key] == nil {
		q.ports[key] = map[string]bool{}
	}
	for p := range ports.All() {
		q.ports[key][p.String()] = true
	}
	return nil
}

// choose returns the matching containers, newest first.
func (q listQuery) choose(list []model.Container) ([]model.Container, error) {
	list = slices.Clone(list)
	slices.SortStableFunc(list, func(a, b model.Container) int { return b.Created.Compare(a.Created) })
	before, after := -1, len(list)
	for _, term := range q.filters["before"] {
		c, err := remote.FindContainer(list, term)
		if err != nil {
			return nil, err
		}
		before = max(before, indexOf(list, c.ID))
	}
	for _, term := range q.filters["since"] {
		c, err := remote.FindContainer(list, term)
		if err != nil {
			return nil, err
		}
		after = min(after, indexOf(list, c.ID))
	}
	match := q.matcher()
	var out []model.Container
	for i, c := range list {
		hasRoom := q.limit <= 0 || len(out) < q.limit
		if i > before && i < after && match(c) && hasRoom {
			out = append(out, c)
		}
	}
	return out, nil
}

func indexOf(list []model.Container, id string) int {
	return slices.IndexFunc(list, func(c model.Container) bool { return c.ID == id })
}

func (q listQuery) matcher() func(model.Container) bool {
	f := q.filters
	name, id := f.matcher("name"), f.matcher("id")
	return func(c model.Container) bool {
		return (q.all || q.limit > 0 || isActive(c)) &&
			(name(c.Name) || name("/"+c.Name)) && id(c.ID) && f.labels("label", c.Labels) && f.labels("annotation", c.Annotations) &&
			f.exact("status", string(c.State.Status)) && f.exact("health", string(healthStatus(c.State.Health))) &&
			(q.images[c.ImageID] || f.some("ancestor", func(term string) bool { return c.ImageID == "" && matchesProgram(c.Image, term) })) &&
			f.some("network", func(term string) bool { return onNetwork(c, term) }) &&
			f.some("volume", func(term string) bool { return hasMount(c, term) }) &&
			(q.task == nil || *q.task == remote.IsTask(c)) &&
			(len(q.exited) == 0 || c.State.Status == container.StateExited && slices.Contains(q.exited, c.State.Code)) &&
			(len(q.ports) == 0 || slices.ContainsFunc(c.Ports, func(p model.ContainerPort) bool {
				return q.ports["expose"][portName(p.Target, p.Protocol)] || q.ports["publish"][portName(p.Published, p.Protocol)]
			}))
	}
}

// derivedImages returns the IDs of the images that terms name, and of those built on them.
func derivedImages(images ImageBackend, terms []string) (map[string]bool, error) {
	if len(terms) == 0 {
		return nil, nil
	}
	all, err := images.List()
	if err != nil {
		return nil, err
	}
	ids := make(map[string]bool)
	for _, term := range terms {
		base, err := images.Get(term)
		if err != nil {
			continue // perhaps the name of a program
		}
		layers := base.Config.RootFS.DiffIDs
		for _, img := range all {
			below := img.Config.RootFS.DiffIDs
			derived := len(layers) > 0 && len(below) > len(layers) && slices.Equal(below[:len(layers)], layers)
			if img.ID == base.ID || derived {
				ids[img.ID] = true
			}
		}
	}
	return ids, nil
}

// matchesProgram reports whether term is the name, with or without its tag, by which a
// container runs a program of the machine.
func matchesProgram(image, term string) bool {
	untagged := func(s string) string {
		s, _, _ = strings.Cut(s, "@")
		if i := strings.LastIndexByte(s, ':'); i > strings.LastIndexByte(s, '/') {
			return s[:i]
		}
		return s
	}
	isLatest := untagged(image) == image && term == image+":latest"
	return term == image || term == untagged(image) || isLatest
}

func onNetwork(c model.Container, term string) bool {
	return slices.ContainsFunc(c.Networks, func(n model.ContainerNetwork) bool {
		isPrefix := term != "" && strings.HasPrefix(n.NetworkID, term)
		return n.Name == term || n.NetworkID == term || isPrefix
	})
}

func hasMount(c model.Container, term string) bool {
	return slices.ContainsFunc(c.Mounts, func(m container.MountPoint) bool {
		named := m.Name != "" && m.Name == term
		return m.Source == term || m.Destination == term || named
	})
}
