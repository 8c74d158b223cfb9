// Package demo implements `millrace demo`, a failover demonstration. It runs three nodes as local
// processes and puts a replicated queue under load. View lets the user kill nodes interactively.
// Script kills one automatically and returns a report.
package demo
