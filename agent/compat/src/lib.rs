//! Keeps a renamed trait method usable under the name that it had in an earlier release. Rust has no aliases for trait methods.

use proc_macro::TokenStream;
use quote::ToTokens as _;
use syn::{Error, FnArg, Ident, ItemTrait, TraitItem, TraitItemFn, parse_macro_input, parse_quote};

/// Lets programs call and implement each method marked `#[released_as(old_name)]` under either name. Put it above `#[async_trait]`.
///
/// Each name defaults to calling the other, so an implementation must provide one of them. Under Clippy the new name stays
/// required, which catches an implementation in this workspace that has neither.
#[proc_macro_attribute]
pub fn released_names(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut definition = parse_macro_input!(item as ItemTrait);
    match std::mem::take(&mut definition.items).into_iter().map(expand).collect::<syn::Result<Vec<_>>>() {
        Ok(items) => definition.items = items.concat(),
        Err(error) => return error.into_compile_error().into(),
    }
    definition.into_token_stream().into()
}

fn expand(item: TraitItem) -> syn::Result<Vec<TraitItem>> {
    let TraitItem::Fn(mut method) = item else { return Ok(vec![item]) };
    let Some(index) = method.attrs.iter().position(|attribute| attribute.path().is_ident("released_as")) else {
        return Ok(vec![TraitItem::Fn(method)]);
    };
    if method.default.is_some() {
        return Err(Error::new_spanned(method.sig, "only a required method can have two names"));
    }
    let released_name: Ident = method.attrs.remove(index).parse_args()?;
    let current = forward(&method, &released_name);
    let mut released = forward(&method, &method.sig.ident);
    released.sig.ident = released_name;
    Ok(vec![parse_quote!(#[cfg(clippy)] #method), parse_quote!(#[cfg(not(clippy))] #current), TraitItem::Fn(released)])
}

/// `method` with a default body that calls `target`.
fn forward(method: &TraitItemFn, target: &Ident) -> TraitItemFn {
    let TraitItemFn { attrs, sig, .. } = method;
    let arguments = sig.inputs.iter().filter_map(|input| if let FnArg::Typed(typed) = input { Some(&typed.pat) } else { None });
    let suffix = sig.asyncness.map(|_| quote::quote!(.await));
    parse_quote!(#(#attrs)* #sig { self.#target(#(#arguments),*) #suffix })
}
