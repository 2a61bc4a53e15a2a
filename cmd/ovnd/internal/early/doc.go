// Package early maps heap and code before the program's other packages are initialized. Import it for that side effect.
package early
