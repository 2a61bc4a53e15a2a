// Package config has the settings of a node and its folders: where they are, who has locked
// them, and how they are hidden from tasks.
package config
