// Package democmd has the command demo, which needs Linux. Package demo has its steps.
package democmd
