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

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

// Single sign-on uses the authorization code flow with PKCE (OpenID Connect Core 1.0, section 3.1).
// The dashboard redirects the browser to the provider, which redirects it back with a code. The
// node exchanges the code for an ID token and issues an ordinary login token. The state of the flow
// is stored in a cookie, so the browser may return to a different node.

// SingleSignOn configures an OpenID Connect provider and maps its groups to roles.
type SingleSignOn struct {
	Issuer, ClientID, ClientSecret string
	URL                            string // public URL of the dashboard
	GroupsClaim, GroupsSeparator   string
	Scopes                         []string // empty means the defaults; see chooseScopes
	Groups                         map[adminauth.Role][]string

	mu       sync.Mutex
	provider *oidc.Provider // guarded by mu; nil until discovery succeeds
}

const (
	signOnPath      = prefix + "sign-on"
	signOnCookie    = "millrace-sign-on"
	signOnTimeout   = 10 * time.Minute // for the user to log in at the provider
	providerTimeout = 10 * time.Second // for requests to the provider
)

// oidcProofPrefix distinguishes an encoded oidcLoginProof from an encoded passwordLoginProof.
const oidcProofPrefix = "oidc:"

type oidcLoginProof struct {
	Issuer string   `json:"issuer"`
	Groups []string `json:"groups"`
}

// loginRole returns the current role for a login proof, or Anyone if it is no longer valid. The
// login may have been made on another node.
func (o *Options) loginRole(proof []byte) adminauth.Role {
	text, ok := strings.CutPrefix(string(proof), oidcProofPrefix)
	if !ok {
		return o.roleOfUser(proof)
	}
	var in oidcLoginProof
	if o.SignOn == nil || json.Unmarshal([]byte(text), &in) != nil || in.Issuer != o.SignOn.Issuer {
		return adminauth.Anyone
	}
	for _, role := range []adminauth.Role{adminauth.Admin, adminauth.Operator, adminauth.Viewer} {
		if slices.ContainsFunc(o.SignOn.Groups[role], func(g string) bool { return slices.Contains(in.Groups, g) }) {
			return role
		}
	}
	return adminauth.Anyone
}

func (a *api) loginWays(context.Context, *struct{}) (adminapi.LoginWays, error) {
	return adminapi.LoginWays{SingleSignOn: a.SignOn != nil}, nil
}

// registerSignOnEndpoints registers the browser redirect endpoints, if single sign-on is
// configured.
func (a *api) registerSignOnEndpoints() {
	if a.SignOn == nil {
		return
	}
	a.router.handle("GET "+signOnPath, adminauth.Anyone, func(w http.ResponseWriter, r *http.Request) {
		if to, err := a.SignOn.startSignOn(w, r); err != nil {
			a.redirectToDashboard(w, r, "error", err.Error())
		} else {
			http.Redirect(w, r, to, http.StatusFound)
		}
	})
	a.router.handle("GET "+signOnPath+"/done", adminauth.Anyone, func(w http.ResponseWriter, r *http.Request) {
		if token, err := a.finishSignOn(w, r); err != nil {
			a.Log.Warn("single sign-on failed", "remote", r.RemoteAddr, "error", err)
			a.redirectToDashboard(w, r, "error", err.Error())
		} else {
			a.redirectToDashboard(w, r, "token", token)
		}
	})
}

// redirectToDashboard redirects the browser to the dashboard. The key and value go in the URL
// fragment, which browsers do not send to servers.
func (a *api) redirectToDashboard(w http.ResponseWriter, r *http.Request, key, value string) {
	w.Header().Set("Cache-Control", "no-store")
	http.Redirect(w, r, strings.TrimSuffix(a.SignOn.URL, "/")+"/#sign-on?"+url.Values{key: {value}}.Encode(), http.StatusFound)
}

// discover returns the provider and the OAuth2 client configuration. It fetches the provider's
// metadata on first use and caches it.
func (s *SingleSignOn) discover(ctx context.Context) (*oidc.Provider, *oauth2.Config, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.provider == nil {
		p, err := oidc.NewProvider(ctx, s.Issuer)
		if err != nil {
			return nil, nil, fmt.Errorf("OpenID Connect discovery failed for %s: %w", s.Issuer, err)
		}
		s.provider = p
	}
	return s.provider, &oauth2.Config{
		ClientID: s.ClientID, ClientSecret: s.ClientSecret, Endpoint: s.provider.Endpoint(),
		RedirectURL: strings.TrimSuffix(s.URL, "/") + signOnPath + "/done", Scopes: s.chooseScopes(),
	}, nil
}

// chooseScopes returns the scopes to request. The default scopes include "groups" only if the
// provider advertises that scope. Dex returns no groups unless the scope is requested, but other
// providers reject it as unknown. The caller must hold mu.
func (s *SingleSignOn) chooseScopes() []string {
	scopes := slices.DeleteFunc(slices.Clone(s.Scopes), func(scope string) bool { return scope == oidc.ScopeOpenID })
	if len(s.Scopes) == 0 {
		var metadata struct {
			Scopes []string `json:"scopes_supported"`
		}
		scopes = []string{"profile", "email"}
		if s.provider.Claims(&metadata) == nil && slices.Contains(metadata.Scopes, "groups") {
			scopes = append(scopes, "groups")
		}
	}
	return append([]string{oidc.ScopeOpenID}, scopes...)
}

func providerContext(r *http.Request) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(r.Context(), providerTimeout)
	return oidc.ClientContext(ctx, &http.Client{Timeout: providerTimeout}), cancel
}

// startSignOn stores the state, nonce and PKCE verifier in a cookie, and returns the provider's
// authorization URL.
func (s *SingleSignOn) startSignOn(w http.ResponseWriter, r *http.Request) (string, error) {
	ctx, cancel := providerContext(r)
	defer cancel()
	_, to, err := s.discover(ctx)
	if err != nil {
		return "", err
	}
	state, nonce, verifier := rand.Text(), rand.Text(), oauth2.GenerateVerifier()
	s.setCookie(w, state+"."+nonce+"."+verifier, signOnTimeout)
	return to.AuthCodeURL(state, oidc.Nonce(nonce), oauth2.S256ChallengeOption(verifier)), nil
}

func (s *SingleSignOn) setCookie(w http.ResponseWriter, text string, duration time.Duration) {
	http.SetCookie(w, &http.Cookie{
		Name: signOnCookie, Value: text, Path: "/", MaxAge: int(duration / time.Second), HttpOnly: true,
		Secure: strings.HasPrefix(s.URL, "https:"), SameSite: http.SameSiteLaxMode,
	})
}

var errSignOnState = errors.New("the sign-on has expired or was not started in this browser; start it again")

// finishSignOn handles the redirect back from the provider. It creates a login and returns its
// token.
func (a *api) finishSignOn(w http.ResponseWriter, r *http.Request) (token string, err error) {
	cookie, err := r.Cookie(signOnCookie)
	if err != nil {
		return "", errSignOnState
	}
	a.SignOn.setCookie(w, "", -time.Second)
	kept := strings.Split(cookie.Value, ".")
	v := r.URL.Query()
	switch {
	case len(kept) != 3 || v.Get("state") != kept[0]:
		return "", errSignOnState
	case v.Get("error") != "":
		return "", fmt.Errorf("the identity provider returned an error: %s", strings.TrimSpace(v.Get("error")+" "+v.Get("error_description")))
	}
	ctx, cancel := providerContext(r)
	defer cancel()
	user, groups, err := a.SignOn.exchangeCode(ctx, v.Get("code"), kept[1], kept[2])
	if err != nil {
		return "", err
	}
	proof, err := json.Marshal(oidcLoginProof{a.SignOn.Issuer, groups})
	if err != nil {
		return "", err
	}
	proof = append([]byte(oidcProofPrefix), proof...)
	c := &caller{name: user, authMethod: "login", role: a.loginRole(proof), method: r.Method, path: r.URL.Path, remote: r.RemoteAddr}
	if c.role == adminauth.Anyone {
		a.recordAudit(c, http.StatusForbidden)
		return "", fmt.Errorf("%s is not in any group that admin.oidc maps to a role; the provider sent the groups %q (see admin.oidc.scopes and admin.oidc.groups_claim)", user, groups)
	}
	a.recordAudit(c, http.StatusOK)
	token = rand.Text()
	a.addLogin(r.Context(), c, &adminauth.LoginSession{Key: adminauth.HashToken(token), User: user, Proof: proof, Expires: time.Now().Add(loginLifetime), External: nil})
	return token, nil
}

// exchangeCode exchanges an authorization code for an ID token, verifies the token, and returns its
// user name and groups.
func (s *SingleSignOn) exchangeCode(ctx context.Context, code, nonce, verifier string) (user string, groups []string, err error) {
	provider, to, err := s.discover(ctx)
	if err != nil {
		return "", nil, err
	}
	answer, err := to.Exchange(ctx, code, oauth2.VerifierOption(verifier))
	if err != nil {
		return "", nil, fmt.Errorf("failed to exchange the authorization code with the identity provider: %w", err)
	}
	raw, _ := answer.Extra("id_token").(string)
	id, err := provider.VerifierContext(ctx, &oidc.Config{ClientID: s.ClientID}).Verify(ctx, raw)
	if err != nil {
		return "", nil, fmt.Errorf("failed to verify the ID token: %w", err)
	}
	if id.Nonce != nonce {
		return "", nil, errSignOnState
	}
	var who struct {
		Name  string `json:"preferred_username"`
		Email string `json:"email"`
	}
	claims := map[string]any{}
	if err := errors.Join(id.Claims(&who), id.Claims(&claims)); err != nil {
		return "", nil, fmt.Errorf("failed to parse the claims of the ID token: %w", err)
	}
	// A provider may return the claims of a scope only from its UserInfo endpoint (OpenID Connect
	// Core 1.0, section 5.4). It is safe to continue if that request fails, because a user without
	// these claims gets no role.
	if claims[s.GroupsClaim] == nil && provider.UserInfoEndpoint() != "" {
		if info, err := provider.UserInfo(ctx, oauth2.StaticTokenSource(answer)); err == nil && info.Subject == id.Subject {
			_ = errors.Join(info.Claims(&who), info.Claims(&claims))
		}
	}
	groups, err = access.ReadGroups(claims, s.GroupsClaim, s.GroupsSeparator, "admin.oidc")
	return cmp.Or(who.Name, who.Email, id.Subject), groups, err
}
