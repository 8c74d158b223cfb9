package admin

import (
	"net/http"
	"net/http/pprof"
	"runtime"
)

// Contention sampling rates, chosen to be cheap while still showing significant contention. The
// runtime samples one in mutexFraction mutex waits, and one blocking event per blockRate
// nanoseconds spent blocked.
const (
	mutexFraction = 100
	blockRate     = 100_000
)

// setContentionProfiling enables or disables mutex and block profiling for the whole process.
func setContentionProfiling(on bool) {
	if on {
		runtime.SetMutexProfileFraction(mutexFraction)
		runtime.SetBlockProfileRate(blockRate)
		return
	}
	runtime.SetMutexProfileFraction(0)
	runtime.SetBlockProfileRate(0)
}

// pprofHandler serves the Go profiles: profile (CPU), heap, allocs, mutex, block, goroutine,
// threadcreate and trace. It does not serve the command line, which can contain secrets.
func pprofHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("POST /debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	return mux
}
