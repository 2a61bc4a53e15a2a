package remote

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/model"
)

// This file finds containers and tasks by the names that users give them.

// FindContainer returns the container that term names: by its ID, its name, SERVICE.SLOT, or the start of its ID.
func FindContainer(list []model.Container, term string) (model.Container, error) {
	if term == "" {
		return model.Container{}, apicore.Invalid("No container name or ID supplied")
	}
	name := strings.TrimPrefix(term, "/")
	var named, tasks, prefixed []model.Container
	for _, c := range list {
		switch {
		case c.ID == term:
			return c, nil
		case c.Name == name:
			named = append(named, c)
		case IsTask(c) && c.Name == name+"."+TaskID(c):
			tasks = append(tasks, c)
		case strings.HasPrefix(c.ID, term):
			prefixed = append(prefixed, c)
		}
	}
	// Ended containers keep their names: prefer the running one.
	latest := func(a, b model.Container) int {
		return cmp.Or(RunningFirst(a, b), b.Created.Compare(a.Created))
	}
	switch {
	case len(named) > 0:
		return slices.MinFunc(named, latest), nil
	case len(tasks) > 0:
		return slices.MinFunc(tasks, latest), nil
	case len(prefixed) == 1:
		return prefixed[0], nil
	case len(prefixed) > 1:
		return model.Container{}, apicore.Invalid("multiple IDs found with provided prefix: %s", term)
	}
	return model.Container{}, NoSuchContainer(term)
}

// RunningFirst orders running containers before the others.
func RunningFirst(a, b model.Container) int { return cmp.Compare(runningRank(b), runningRank(a)) }

func runningRank(c model.Container) int {
	if c.Running() {
		return 1
	}
	return 0
}

// IsTask reports whether a container belongs to a service.
func IsTask(c model.Container) bool { return TaskID(c) != "" }

// TaskID returns the ID of a container's task, or "".
func TaskID(c model.Container) string { return c.Labels["com.docker.swarm.task.id"] }

// ServiceOf returns the name of a container's service, or "".
func ServiceOf(c model.Container) string { return c.Labels["com.docker.swarm.service.name"] }

// NoSuchContainer returns Docker's error for a term that names no container.
func NoSuchContainer(term string) error {
	return cerrdefs.ErrNotFound.WithMessage("No such container: " + term)
}

// NotRunning returns Docker's error for a container that does not run.
func NotRunning(id string) error {
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("container %s is not running", id))
}
