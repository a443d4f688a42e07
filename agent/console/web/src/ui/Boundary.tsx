import { Component, type ReactNode } from "react";
import { Notice } from "./feedback";

/** Keeps the menu and the status usable if one page throws, as it may on a reply from another release. */
export class Boundary extends Component<{ children: ReactNode }> {
  state: { error?: Error } = {};
  static getDerivedStateFromError = (error: Error) => ({ error });

  render() {
    const { error } = this.state;
    return error ? <Notice tone="bad">This page cannot be shown. Try to reload it. {error.message}</Notice> : this.props.children;
  }
}
