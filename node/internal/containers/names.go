package containers

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
)

var containerName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]+$`)

// checkName returns a container's name without Docker's leading slash, or an error if
// the name is invalid or in use.
func (s *Store) checkName(name string) (string, error) {
	plain := strings.TrimPrefix(name, "/")
	if !containerName.MatchString(plain) || len(plain) > 255 {
		return "", cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("Invalid container name (%s), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed", name))
	}
	if t := s.cfg.Runner.Named(plain); t != nil {
		return "", nameInUse(plain, t.ID())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return plain, s.checkFreeLocked(plain)
}

func (s *Store) checkFreeLocked(name string) error {
	if c := s.byName[name]; c != nil {
		return nameInUse(name, c.id)
	}
	return nil
}

func nameInUse(name, owner string) error {
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("Conflict. The container name %q is already in use by container %q. You have to remove (or rename) that container to be able to reuse that name.", "/"+name, owner))
}

// RenameContainer implements apiserver.StoredContainers.
func (s *Store) RenameContainer(id, name string) error {
	c, err := s.find(id)
	if err != nil {
		return err
	}
	switch strings.TrimPrefix(strings.TrimSpace(name), "/") {
	case "":
		return cerrdefs.ErrInvalidArgument.WithMessage("Neither old nor new names may be empty")
	case c.record().Name:
		return cerrdefs.ErrInvalidArgument.WithMessage("Renaming a container with the same name as its current name")
	}
	if name, err = s.checkName(strings.TrimSpace(name)); err != nil {
		return err
	}
	old, err := s.rename(c, name)
	if old == "" {
		return err
	}
	if _, t := c.snapshot(); t != nil {
		c.warn("announce its new name", t.Rename(name))
	}
	c.publish(events.ActionRename, map[string]string{"oldName": "/" + old})
	return err
}

// rename changes the name in the table and the record. old is empty if the name has stayed.
func (s *Store) rename(c *Container, name string) (old string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID[c.id] != c {
		return "", cerrdefs.ErrNotFound.WithMessage("No such container: " + c.id)
	}
	if err := s.checkFreeLocked(name); err != nil { // taken meanwhile
		return "", err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	old, c.rec.Name = c.rec.Name, name
	delete(s.byName, old)
	s.byName[name] = c
	return old, c.commitLocked()
}

// Words for generated container names.
var (
	nameMoods  = strings.Fields("able amber bold brave breezy bright brisk calm clear clever cosy crisp deft eager early fair fast fleet fond frank fresh gentle glad golden grand green happy hardy honest humble jolly keen kind light lively loyal lucky mellow merry mild modest neat nimble noble patient placid plain polite proud quick quiet ready robust rosy serene sharp silent simple smart smooth snug solid sound spry steady stout sunny swift tidy tranquil true trusty upbeat vivid warm wise witty young zesty")
	nameThings = strings.Fields("alder anchor ash badger barge beacon birch bridge brook canal cedar cliff clover comet compass crane creek cricket delta dove dune elm falcon fern ferry finch fjord forest fox gull harbor hare hazel heron hill ibis island ivy kestrel lagoon lake lantern lark lighthouse lynx magpie maple marsh meadow moss newt oak orbit otter owl pebble pine plover pond poplar raven reed ridge river robin rowan sail sparrow spruce starling stone stork swan swift thistle thrush trail valley willow wren")
)

// chooseName returns a name that no container has.
func (s *Store) chooseName() string {
	for {
		name := nameMoods[rand.IntN(len(nameMoods))] + "_" + nameThings[rand.IntN(len(nameThings))]
		if _, err := s.checkName(name); err == nil {
			return name
		}
		name += strconv.Itoa(rand.IntN(1 << 16))
		if rand.IntN(4) == 0 { // most names are taken
			if _, err := s.checkName(name); err == nil {
				return name
			}
		}
	}
}
