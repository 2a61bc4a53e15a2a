package backup

import (
	"errors"
	"fmt"
	"slices"
)

// Find returns the archive's copy of a volume that was used last. node, which may be empty, chooses among copies by the name
// or ID of their node.
func (m *Manifest) Find(volume, node string) (Copy, error) {
	all := m.origins()
	found := slices.DeleteFunc(slices.Clone(all), func(c Copy) bool { return c.Volume != volume && c.As != volume })
	if len(found) == 0 {
		if len(all) == 0 {
			return Copy{}, errors.New("the backup has no volumes")
		}
		return Copy{}, fmt.Errorf("the backup has no volume %s, but %s", volume, firstNames(m.names()))
	}
	nodes := make([]string, len(found))
	for i, c := range found {
		nodes[i] = c.Node
	}
	found = slices.DeleteFunc(found, func(c Copy) bool {
		if node != "" {
			return c.Node != node && c.NodeID != node
		}
		return c.Volume == volume && slices.Contains(m.Outdated, c.As)
	})
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) == 0 && node == "":
		return Copy{}, fmt.Errorf("the backup lacks the copy of volume %s that was used last: to take an older one, add --from with one of the nodes %s", volume, firstNames(nodes))
	}
	return Copy{}, fmt.Errorf("the backup has volume %s from the nodes %s: choose one with --from", volume, firstNames(nodes))
}

// MarkOutdated lists the archive's copies for which isOutdated is true in Outdated.
func (m *Manifest) MarkOutdated(isOutdated func(nodeID, volume string) bool) {
	for _, c := range m.origins() {
		if isOutdated(c.NodeID, c.Volume) {
			m.Outdated = append(m.Outdated, c.As)
		}
	}
}

// Names returns the archive's volumes with the names that they get on a restored manager, by their names in the archive.
// The copy that was used last gets the volume's own name, unless the machine has a volume of that name. The other
// copies get the name of their node behind it. The manager's own volumes keep their names unless they are outdated.
func (m *Manifest) Names(isOutdated func(nodeID, volume string) bool, exists func(name string) bool) map[string]Copy {
	names, taken := make(map[string]Copy), make(map[string]bool)
	for _, name := range slices.Concat(m.Volumes, m.Omitted) {
		taken[name] = !isOutdated(m.NodeID, name)
	}
	var others []Copy
	for _, c := range m.origins() {
		inArchive, isOwn := c.As, c.NodeID == m.NodeID
		if isOutdated(c.NodeID, c.Volume) || !isOwn && (taken[c.Volume] || exists(c.Volume)) {
			others = append(others, c)
			continue
		}
		c.As, taken[c.Volume] = c.Volume, true
		names[inArchive] = c
	}
	for _, c := range others {
		inArchive := c.As
		c.Rename(func(name string) bool { _, listed := taken[name]; return listed || exists(name) })
		names[inArchive], taken[c.As] = c, true
	}
	return names
}
