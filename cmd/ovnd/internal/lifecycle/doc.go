// Package lifecycle has the commands that start, stop and check the node or guest of this machine: up,
// down, upgrade, enable, disable, doctor and config init.
package lifecycle
