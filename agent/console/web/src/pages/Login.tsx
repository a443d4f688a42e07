import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { logIn } from "../api/client";
import { refresh } from "../api/queries";
import { Field, Form } from "../ui/controls";
import { Dialog } from "../ui/dialogs";
import { ErrorNotice } from "../ui/feedback";

function LoginForm({ linkError }: { linkError?: Error }) {
  const [token, setToken] = useState("");
  const login = useMutation({ mutationFn: () => logIn({ token }), onSuccess: refresh });
  return (
    <Form onSubmit={login.mutate}>
      <Field label="API token" type="password" required autoFocus value={token} onChange={setToken} />
      <ErrorNotice error={login.isIdle ? linkError : login.error} />
      <button className="primary" disabled={login.isPending}>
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
        An administrator creates tokens with <code>regentctl token create</code>.
      </small>
    </main>
  );
}

export function LoginDialog() {
  return (
    <Dialog title="Your login has expired">
      <p>Log in again to continue. Your input is kept.</p>
      <LoginForm />
    </Dialog>
  );
}
