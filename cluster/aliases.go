package cluster

import (
	"github.com/ovnd/ovnd/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// Types of package spec that are part of the interface of a [Cluster].
//
//nolint:revive // package spec describes them
type (
	Task           = spec.Task
	TaskNetwork    = spec.TaskNetwork
	TaskPort       = spec.TaskPort
	HealthConfig   = spec.HealthConfig
	TaskMount      = spec.TaskMount
	NewVolume      = spec.NewVolume
	TaskFile       = spec.TaskFile
	Ulimit         = spec.Ulimit
	ResourceLimits = spec.ResourceLimits
	LogLimits      = spec.LogLimits
	Network        = spec.Network
	ImageRequest   = spec.ImageRequest
)

// An Attachment is a sandbox's endpoint on a network, with the address that the swarm allocated.
type Attachment = model.Attachment

// Constants of package spec.
const (
	MountBind      = spec.MountBind
	MountVolume    = spec.MountVolume
	MountTmpfs     = spec.MountTmpfs
	HostGateway    = spec.HostGateway
	LabelOvnd      = spec.LabelOvnd
	LabelAddr      = spec.LabelAddr
	LabelPortStart = spec.LabelPortStart
	LabelUlimits   = spec.LabelUlimits
	LabelCgroup    = spec.LabelCgroup
)

// ErrNoImage is [spec.ErrNoImage].
var ErrNoImage = spec.ErrNoImage

// LocalVolume is [spec.LocalVolume].
func LocalVolume(options map[string]string) (TaskMount, error) { return spec.LocalVolume(options) }
