package access

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"reflect"
	"strings"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
)

// An authentication or authorization feature whose secret or file is missing stays in its place in
// the chain of methods, and fails like a service that is down. Omitting it would pass its clients
// to a later method, or admit them as anonymous. If a file exists but has invalid content, for
// example while it is being copied, the feature keeps what it has read before.

const (
	loginScope         = atLogin | ofPassword
	authorizationScope = afterLogin | ofOperation | ofAcc
)

// FindUnavailable reads the files that the options name. It returns the errors by feature, together
// with those of o.Unavailable.
func (o LoginOptions) FindUnavailable() map[string]error {
	all, log, cache := map[string]error{}, slog.New(slog.DiscardHandler), newAnswerCache()
	check := func(feature string, open func() (any, error)) {
		if err := o.Unavailable[feature]; err != nil {
			all[feature] = err
		} else if _, err := open(); err != nil {
			all[feature] = err
		}
	}
	check(config.FeatureCRL, func() (any, error) { return readRevoked(o.Revoked, o.ClientCAs, log) })
	check(config.FeatureHTTP, func() (any, error) { return openHTTPService(config.FeatureHTTP, o.Callout, loginScope, cache, nil) })
	check(config.FeatureHTTPAuthorization, func() (any, error) {
		return openHTTPService(config.FeatureHTTPAuthorization, o.Authorizer, authorizationScope, cache, nil)
	})
	check(config.FeaturePostgreSQL, func() (any, error) { return openDatabase(o.PostgreSQL, cache, nil) })
	check(config.FeatureJWT, func() (any, error) {
		isRemote := strings.HasPrefix(o.Token.Keys, "https://") || strings.HasPrefix(o.Token.Keys, "http://")
		// Without a secret or a key file, there is nothing to read. This check does not fetch
		// remote keys.
		if o.Token.Secret == "" && (o.Token.Keys == "" || isRemote) {
			return nil, nil
		}
		return newJWTAuth(o.Token, log)
	})
	return all
}

// Check validates the options that FindUnavailable does not.
func (o LoginOptions) Check() error {
	o.Revoked, o.Token, o.Callout, o.Authorizer, o.PostgreSQL = "", JWTOptions{}, HTTPAuthOptions{}, HTTPAuthOptions{}, config.PostgreSQLAccess{}
	l, err := OpenLogins(o, slog.New(slog.DiscardHandler))
	l.Close()
	return err
}

// isMissing reports whether a feature is unavailable because a file or a variable does not exist.
func isMissing(why error) bool {
	_, isUnresolved := errors.AsType[*config.Error](why)
	return isUnresolved || errors.Is(why, fs.ErrNotExist)
}

// openService is like openHTTPService for a feature that may be unavailable.
func (m *loginMethods) openService(feature string, o HTTPAuthOptions, scope templateScope, cache *answerCache, old *httpService) (*httpService, error) {
	why := m.o.Unavailable[feature]
	if why == nil || o.URL == "" {
		return openHTTPService(feature, o, scope, cache, old)
	} else if !isMissing(why) && old != nil && reflect.DeepEqual(old.o, o) {
		return old, nil
	}
	o.URL, o.SuperuserURL, o.Authorization, o.CA, o.HeaderFiles = "http://unavailable.invalid", "", "", "", nil
	s, err := openHTTPService(feature, o, scope, cache, nil)
	if err == nil {
		s.unavailable = why
	}
	return s, err
}

// openDatabase is like the function of that name for a feature that may be unavailable.
func (m *loginMethods) openDatabase(cache *answerCache, old *database) (*database, error) {
	o, why := m.o.PostgreSQL, m.o.Unavailable[config.FeaturePostgreSQL]
	if why == nil || o.URL == "" {
		return openDatabase(o, cache, old)
	} else if !isMissing(why) && old != nil && old.o == o {
		return old, nil
	}
	o.URL, o.PasswordFile = "postgres://unavailable.invalid", ""
	d, err := openDatabase(o, cache, nil)
	if err == nil {
		d.unavailable = why
	}
	return d, err
}

// replaceUnavailableJWT returns the method for JWT settings that cannot be used. old may be nil.
func replaceUnavailableJWT(o JWTOptions, why error, old *loginMethods, log *slog.Logger) *jwtAuth {
	if !isMissing(why) && old != nil && old.tokens != nil && old.tokens.o == o {
		return old.tokens
	}
	j := &jwtAuth{isUnavailable: true, log: log, parser: jwt.NewParser(), stop: func() {}}
	j.generation.Store(jwtGenerations.Add(1))
	j.key = func(context.Context) jwt.Keyfunc {
		return func(*jwt.Token) (any, error) { return nil, errKeysUnavailable }
	}
	return j
}

// loadRevoked reads the certificate revocation lists. If they are unavailable, it keeps the lists
// of old, so that the certificates that were already revoked stay rejected.
func (m *loginMethods) loadRevoked(old *loginMethods, log *slog.Logger) (err error) {
	if m.o.Unavailable[config.FeatureCRL] == nil || m.o.Revoked == "" {
		m.revoked, err = readRevoked(m.o.Revoked, m.o.ClientCAs, log)
	} else {
		m.revoked, m.lacksCRL = old.revoked, old.lacksCRL || old.o.Revoked != m.o.Revoked
	}
	return err
}

var errNoCRL = &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "the node cannot check whether the certificate was revoked; connect again later"}

// checkRevoked returns an error if the client's certificate is revoked, or may be.
func (m *loginMethods) checkRevoked(p *ClientIdentity) error {
	if m.revoked.coversAll(p.Chains) {
		return errRevoked
	} else if m.lacksCRL && len(p.Chains) > 0 {
		return errNoCRL
	}
	return nil
}

// HasOnlyUnavailableMethods reports whether missing secrets or files keep all clients from logging
// in.
func (aut *Authenticator) HasOnlyUnavailableMethods() (result bool) {
	w := aut.current.Load()
	for _, m := range w.methods {
		switch m.(type) {
		case unknownUserAuth:
			continue
		case *certificateAuth:
			result = w.lacksCRL
		case *jwtAuth:
			result = w.tokens.isUnavailable
		case *postgresAuth:
			result = w.database.unavailable != nil
		case *httpAuth:
			result = w.service.unavailable != nil
		default:
			result = false
		}
		if !result {
			break
		}
	}
	return result && w.o.Anonymous != AnonymousEverybody
}
