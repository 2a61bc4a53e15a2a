package api

import (
	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/model"
)

// What backends describe and take.
//
//nolint:revive // package model describes them
type (
	Container        = model.Container
	ContainerState   = model.ContainerState
	ContainerNetwork = model.ContainerNetwork
	ContainerPort    = model.ContainerPort
	Stored           = model.Stored
	ExitStatus       = model.ExitStatus
	LogOptions       = model.LogOptions
	LogLine          = model.LogLine
	ExecConfig       = model.ExecConfig
	ExecProcess      = model.ExecProcess
	StopOptions      = model.StopOptions
	EventLog         = model.EventLog
)

// NewEventLog returns an empty log.
func NewEventLog() *EventLog { return model.NewEventLog() }

// ContainerEvent returns an event of a container with Docker's attributes: the container's labels,
// image and name, and those of the action.
func ContainerEvent(c Container, action events.Action, attributes map[string]string) events.Message {
	return model.ContainerEvent(c, action, attributes)
}
