package admin

import (
	"net/http"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

// router routes the requests of the admin listener. It accepts only routes that declare a role.
type router struct {
	mux   *http.ServeMux
	o     *Options
	roles map[string]adminauth.Role // minimum role, by pattern
}

func newRouter(o *Options) *router {
	return &router{mux: http.NewServeMux(), o: o, roles: map[string]adminauth.Role{}}
}

// handle registers a route outside the API's endpoints, and requires at least the given role.
func (rt *router) handle(pattern string, least adminauth.Role, next http.HandlerFunc) {
	rt.roles[pattern] = least
	rt.mux.Handle(pattern, http.MaxBytesHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if least != adminauth.Anyone {
			if _, err := rt.o.authorize(r, least); err != nil {
				writeFailure(w, err.(*adminapi.Failure))
				return
			}
		}
		next(w, r)
	}), maxBody))
}

// HandleFunc implements humago.Mux. It panics unless api.operation, whose middleware enforces the
// role, has declared the route.
func (rt *router) HandleFunc(pattern string, handler func(http.ResponseWriter, *http.Request)) {
	if _, ok := rt.roles[pattern]; !ok {
		panic("admin: route " + pattern + " declares no role")
	}
	rt.mux.HandleFunc(pattern, handler)
}

// ServeHTTP implements http.Handler.
func (rt *router) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	jsonErrors(rt.mux).ServeHTTP(w, r)
}
