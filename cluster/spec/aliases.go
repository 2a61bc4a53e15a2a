package spec

import "github.com/ovnd/ovnd/internal/model"

// What a service asks for.
//
//nolint:revive // package model describes them
type (
	Task           = model.Task
	TaskNetwork    = model.TaskNetwork
	TaskPort       = model.TaskPort
	HealthConfig   = model.HealthConfig
	TaskMount      = model.TaskMount
	NewVolume      = model.NewVolume
	TaskFile       = model.TaskFile
	Ulimit         = model.Ulimit
	ResourceLimits = model.ResourceLimits
	LogLimits      = model.LogLimits
	Network        = model.Network
)

// Types of a [TaskMount].
const (
	MountBind   = model.MountBind
	MountVolume = model.MountVolume
	MountTmpfs  = model.MountTmpfs
)
