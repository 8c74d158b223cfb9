// Package top implements `millrace top`, a live terminal view of a node's metrics. It reads its
// data from the admin API.
package top
