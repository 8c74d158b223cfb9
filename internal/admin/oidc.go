package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
)

// Single sign-on: the page sends the browser to an OpenID Connect provider, which sends it back
// with a code. The node changes that for an ID token (OpenID Connect Core 1.0, 3.1, with PKCE), and
// the browser gets a login like any other. The browser keeps what the node has to know again, so
// that it may come back to another node.

// SingleSignOn is an OpenID Connect provider, and the roles that its groups have.
type SingleSignOn struct {
	Issuer, ClientID, ClientSecret string
	URL                            string // of the page, as browsers have it
	GroupsClaim                    string
	Groups                         map[Role][]string

	mu       sync.Mutex
	provider *oidc.Provider // guarded by mu; nil until it has been asked
}

const (
	signOnPath   = prefix + "sign-on"
	signOnCookie = "millrace-sign-on"
	signOnTime   = 10 * time.Minute // to log in at the provider
	providerTime = 10 * time.Second // for an answer of the provider
)

// signedOn begins the proof of a login that a provider has vouched for.
const signedOn = "oidc:"

type oidcLoginProof struct {
	Issuer string   `json:"issuer"`
	Groups []string `json:"groups"`
}

// standing gives the role of a login, which may have been made at another node.
func (o *Options) standing(proof []byte) Role {
	text, ok := strings.CutPrefix(string(proof), signedOn)
	if !ok {
		return o.roleOfUser(proof)
	}
	var in oidcLoginProof
	if o.SignOn == nil || json.Unmarshal([]byte(text), &in) != nil || in.Issuer != o.SignOn.Issuer {
		return Anyone
	}
	for _, role := range []Role{Admin, Operator, Viewer} {
		if slices.ContainsFunc(o.SignOn.Groups[role], func(g string) bool { return slices.Contains(in.Groups, g) }) {
			return role
		}
	}
	return Anyone
}

// LoginWays says which ways to log in are offered.
type LoginWays struct {
	SingleSignOn bool `json:"single_sign_on" doc:"A browser may go to /api/v1/sign-on, and comes back to the page with a login."`
}

func (a *api) loginWays(context.Context, *struct{}) (LoginWays, error) {
	return LoginWays{a.SignOn != nil}, nil
}

// ofSignOn serves what browsers are sent to.
func (a *api) ofSignOn(mux *http.ServeMux) {
	if a.SignOn == nil {
		return
	}
	mux.HandleFunc("GET "+signOnPath, func(w http.ResponseWriter, r *http.Request) {
		if to, err := a.SignOn.begin(w, r); err != nil {
			a.comeBack(w, r, "error", err.Error())
		} else {
			http.Redirect(w, r, to, http.StatusFound)
		}
	})
	mux.HandleFunc("GET "+signOnPath+"/done", func(w http.ResponseWriter, r *http.Request) {
		if token, err := a.signOn(w, r); err != nil {
			a.Log.Warn("single sign-on failed", "remote", r.RemoteAddr, "error", err)
			a.comeBack(w, r, "error", err.Error())
		} else {
			a.comeBack(w, r, "token", token)
		}
	})
}

// comeBack sends a browser to the page. What stands behind the # stays in the browser.
func (a *api) comeBack(w http.ResponseWriter, r *http.Request, key, value string) {
	w.Header().Set("Cache-Control", "no-store")
	http.Redirect(w, r, strings.TrimSuffix(a.SignOn.URL, "/")+"/#sign-on?"+url.Values{key: {value}}.Encode(), http.StatusFound)
}

// at gives the provider, which is asked about itself once, and how to speak with it.
func (s *SingleSignOn) at(ctx context.Context) (*oidc.Provider, *oauth2.Config, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.provider == nil {
		p, err := oidc.NewProvider(ctx, s.Issuer)
		if err != nil {
			return nil, nil, fmt.Errorf("the provider of single sign-on, %s, does not say how to log in: %w", s.Issuer, err)
		}
		s.provider = p
	}
	return s.provider, &oauth2.Config{
		ClientID: s.ClientID, ClientSecret: s.ClientSecret, Endpoint: s.provider.Endpoint(),
		RedirectURL: strings.TrimSuffix(s.URL, "/") + signOnPath + "/done", Scopes: []string{oidc.ScopeOpenID, "profile", "email"},
	}, nil
}

func providerContext(r *http.Request) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(r.Context(), providerTime)
	return oidc.ClientContext(ctx, &http.Client{Timeout: providerTime}), cancel
}

// begin gives where a browser logs in.
func (s *SingleSignOn) begin(w http.ResponseWriter, r *http.Request) (string, error) {
	ctx, cancel := providerContext(r)
	defer cancel()
	_, to, err := s.at(ctx)
	if err != nil {
		return "", err
	}
	state, nonce, verifier := rand.Text(), rand.Text(), oauth2.GenerateVerifier()
	s.remember(w, state+"."+nonce+"."+verifier, signOnTime)
	return to.AuthCodeURL(state, oidc.Nonce(nonce), oauth2.S256ChallengeOption(verifier)), nil
}

func (s *SingleSignOn) remember(w http.ResponseWriter, text string, lasting time.Duration) {
	http.SetCookie(w, &http.Cookie{
		Name: signOnCookie, Value: text, Path: "/", MaxAge: int(lasting / time.Second), HttpOnly: true,
		Secure: strings.HasPrefix(s.URL, "https:"), SameSite: http.SameSiteLaxMode,
	})
}

var errSignOnLost = errors.New("the browser does not come from a sign-on that it began here: begin again")

// signOn makes a login of what a browser brings back from the provider.
func (a *api) signOn(w http.ResponseWriter, r *http.Request) (token string, err error) {
	cookie, err := r.Cookie(signOnCookie)
	if err != nil {
		return "", errSignOnLost
	}
	a.SignOn.remember(w, "", -time.Second)
	kept := strings.Split(cookie.Value, ".")
	v := r.URL.Query()
	switch {
	case len(kept) != 3 || v.Get("state") != kept[0]:
		return "", errSignOnLost
	case v.Get("error") != "":
		return "", fmt.Errorf("the provider says %s", strings.TrimSpace(v.Get("error")+" "+v.Get("error_description")))
	}
	ctx, cancel := providerContext(r)
	defer cancel()
	user, groups, err := a.SignOn.identify(ctx, v.Get("code"), kept[1], kept[2])
	if err != nil {
		return "", err
	}
	proof, err := json.Marshal(oidcLoginProof{a.SignOn.Issuer, groups})
	if err != nil {
		return "", err
	}
	proof = append([]byte(signedOn), proof...)
	c := &caller{name: user, by: "login", role: a.standing(proof), method: r.Method, path: r.URL.Path, remote: r.RemoteAddr}
	if c.role == Anyone {
		a.record(c, http.StatusForbidden)
		return "", fmt.Errorf("%s is in no group that has a role here: admin.oidc", user)
	}
	a.record(c, http.StatusOK)
	token = rand.Text()
	a.logins.add(c.role, c.host(), &loginSession{keyOf(token), user, proof, time.Now().Add(loginLasts)})
	return token, nil
}

// identify changes a code for what the provider says of who logged in.
func (s *SingleSignOn) identify(ctx context.Context, code, nonce, verifier string) (user string, groups []string, err error) {
	provider, to, err := s.at(ctx)
	if err != nil {
		return "", nil, err
	}
	answer, err := to.Exchange(ctx, code, oauth2.VerifierOption(verifier))
	if err != nil {
		return "", nil, fmt.Errorf("the provider does not take its own code: %w", err)
	}
	raw, _ := answer.Extra("id_token").(string)
	id, err := provider.VerifierContext(ctx, &oidc.Config{ClientID: s.ClientID}).Verify(ctx, raw)
	if err != nil {
		return "", nil, fmt.Errorf("the provider's ID token: %w", err)
	}
	if id.Nonce != nonce {
		return "", nil, errSignOnLost
	}
	var who struct {
		Name  string `json:"preferred_username"`
		Email string `json:"email"`
	}
	claims := map[string]json.RawMessage{}
	if err := errors.Join(id.Claims(&who), id.Claims(&claims)); err != nil {
		return "", nil, fmt.Errorf("the provider's ID token: %w", err)
	}
	if text := claims[s.GroupsClaim]; text != nil && json.Unmarshal(text, &groups) != nil {
		return "", nil, fmt.Errorf("the claim %s of the provider's ID token is no list of groups", s.GroupsClaim)
	}
	return cmp.Or(who.Name, who.Email, id.Subject), groups, nil
}
