// A small typed event emitter. Node's `events.once` and `events.on` accept it.

type Listener = (event: never) => void;

/** A type-safe subset of Node's `EventEmitter`. */
export class Emitter<Events> {
  /** For each event name, maps a listener to the function to call (a wrapper for `once`). */
  readonly #listeners = new Map<keyof Events, Map<Listener, Listener>>();

  /** Adds a listener; returns a function that removes it. */
  on<Name extends keyof Events>(name: Name, listener: (event: Events[Name]) => void): () => void {
    return this.#add(name, listener, listener);
  }

  /** Adds a listener for the next event only; returns a function that removes it. */
  once<Name extends keyof Events>(name: Name, listener: (event: Events[Name]) => void): () => void;
  /** Resolves with the next event. */
  once<Name extends keyof Events>(name: Name): Promise<Events[Name]>;
  once<Name extends keyof Events>(
    name: Name,
    listener?: (event: Events[Name]) => void,
  ): (() => void) | Promise<Events[Name]> {
    if (listener === undefined) return new Promise((resolve) => this.once(name, resolve));
    const remove = this.#add(name, listener, (event: Events[Name]) => {
      remove();
      listener(event);
    });
    return remove;
  }

  /** Removes a listener. */
  off<Name extends keyof Events>(name: Name, listener: (event: Events[Name]) => void): void {
    this.#listeners.get(name)?.delete(listener);
  }

  /** Alias for `off`, required by Node's `events.once` and `events.on`. */
  removeListener<Name extends keyof Events>(
    name: Name,
    listener: (event: Events[Name]) => void,
  ): void {
    this.off(name, listener);
  }

  /**
   * Calls the listeners. An error that a listener throws becomes an unhandled rejection and does
   * not reach the caller.
   */
  emit<Name extends keyof Events>(name: Name, event: Events[Name]): void {
    for (const call of [...(this.#listeners.get(name)?.values() ?? [])]) {
      try {
        (call as (event: Events[Name]) => void)(event);
      } catch (error) {
        void Promise.reject(error);
      }
    }
  }

  #add(name: keyof Events, listener: Listener, call: Listener): () => void {
    const listeners = this.#listeners.get(name) ?? new Map<Listener, Listener>();
    this.#listeners.set(name, listeners);
    listeners.set(listener, call);
    return () => void listeners.delete(listener);
  }
}
