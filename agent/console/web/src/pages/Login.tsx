import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { logIn } from "../api/login";
import { mode } from "../api/mode";
import { logInWithOidc } from "../api/oidc";
import { refresh } from "../api/queries";
import { Field, Form } from "../ui/controls";
import { Dialog } from "../ui/dialogs";
import { ErrorNotice } from "../ui/feedback";

function SingleSignOn() {
  const login = useMutation({ mutationFn: logInWithOidc, onSuccess: refresh });
  return (
    <>
      {/* It stays enabled, because the page cannot tell whether the user has closed the popup. */}
      <button type="button" className="primary" autoFocus onClick={() => login.mutate()}>
        Log in with single sign-on
      </button>
      {login.isPending && <small role="status">Continue in the login window.</small>}
      <ErrorNotice error={login.error} />
      <small className="divider">or</small>
    </>
  );
}

function LoginForm({ linkError }: { linkError?: Error }) {
  const [token, setToken] = useState("");
  const login = useMutation({ mutationFn: () => logIn({ token }), onSuccess: refresh });
  return (
    <Form onSubmit={login.mutate}>
      {mode.oidc && <SingleSignOn />}
      <Field
        label={mode.kubernetes ? "Kubernetes token" : "API token"}
        type="password"
        required
        autoFocus={!mode.oidc}
        value={token}
        onChange={setToken}
      />
      <ErrorNotice error={login.isIdle ? linkError : login.error} />
      <button className={mode.oidc ? "" : "primary"} disabled={login.isPending}>
        Log in
      </button>
    </Form>
  );
}

export function LoginPage({ linkError }: { linkError?: Error }) {
  return (
    <main className="card centered">
      <h1 className="brand">
        <img src="icon.svg" alt="" /> Log in to Regent
      </h1>
      <LoginForm linkError={linkError} />
      <small>
        An administrator creates tokens with <code>{mode.kubernetes ? "kubectl create token" : "regentctl token create"}</code>.
      </small>
    </main>
  );
}

export function LoginDialog() {
  return (
    <Dialog title="Your login has expired">
      <p>Log in again to continue. Your input is kept{mode.kubernetes && " if you log in as the same user"}.</p>
      <LoginForm />
    </Dialog>
  );
}
