package compose

import (
	"context"
	"fmt"
	"sync"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"
)

// An unstartedClient lets an attached `compose up` end. That waits for an event with the end of each container, also of
// one that was not started before Compose has stopped the project. Such a container has none, so this client reports it
// as destroyed, and does not start it afterwards. All methods are safe for concurrent use.
type unstartedClient struct {
	client.APIClient

	mu         sync.Mutex
	report     func(events.Message) // adds an event to the newest stream; nil: there is none
	containers map[string]*startState
}

// A startState has what Compose has done to one container. Its mutex is held during a start.
type startState struct {
	sync.Mutex
	started, abandoned bool
}

func (u *unstartedClient) stateOf(id string) (_ *startState, report func(events.Message)) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.containers[id] == nil {
		u.containers[id] = new(startState)
	}
	return u.containers[id], u.report
}

// Events adds the events of ContainerStop to the node's.
func (u *unstartedClient) Events(ctx context.Context, o client.EventsListOptions) client.EventsResult {
	from, messages, errs := u.APIClient.Events(ctx, o), make(chan events.Message), make(chan error, 1)
	report := func(m events.Message) {
		select {
		case messages <- m:
		case <-ctx.Done():
		}
	}
	go func() {
		defer close(errs)
		for {
			select {
			case m := <-from.Messages:
				report(m)
			case err := <-from.Err: // also at the end of ctx
				errs <- err
				return
			}
		}
	}()
	u.mu.Lock()
	defer u.mu.Unlock()
	u.report = report
	return client.EventsResult{Messages: messages, Err: errs}
}

// ContainerStart refuses a container that ContainerStop has reported. Compose ignores that error while it stops.
func (u *unstartedClient) ContainerStart(ctx context.Context, id string, o client.ContainerStartOptions) (res client.ContainerStartResult, err error) {
	s, _ := u.stateOf(id)
	s.Lock()
	defer s.Unlock()
	if s.abandoned {
		return res, fmt.Errorf("container %.12s was stopped before it started: run the command again", id)
	}
	res, err = u.APIClient.ContainerStart(ctx, id, o)
	s.started = s.started || err == nil
	return res, err
}

// ContainerStop reports a container that neither runs nor was started by this command.
func (u *unstartedClient) ContainerStop(ctx context.Context, id string, o client.ContainerStopOptions) (client.ContainerStopResult, error) {
	s, report := u.stateOf(id)
	s.Lock()
	if report != nil && !s.started {
		found, err := u.ContainerInspect(ctx, id, client.ContainerInspectOptions{})
		if c := found.Container; err == nil && !c.State.Running && !c.State.Restarting {
			s.abandoned = true
			go report(events.Message{Type: events.ContainerEventType, Action: events.ActionDestroy, Actor: events.Actor{ID: c.ID, Attributes: c.Config.Labels}})
		}
	}
	s.Unlock()
	return u.APIClient.ContainerStop(ctx, id, o)
}
