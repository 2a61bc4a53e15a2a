// Package config has the settings of a node and its directories: their paths, their locks, and the
// mounts that hide them from tasks.
package config
