//! `#[bruit_env::compiled_once]` has an `async fn` compiled in its own crate.
//!
//! Without it, rustc compiles the function, and all that it awaits, in every crate that awaits it, and with the settings of
//! that crate. `Box::pin` alone does not change that: the type has to be erased, in a function that is not inlined.
//!
//! Each call then allocates. So it is for large functions that other crates reach, and that open a connection, wait for a
//! peer or the disk, or run as a task. The function must not be generic. If its future is not `Send`, write
//! `compiled_once(local)`.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::{
    FnArg, ItemFn, Lifetime, Pat, Receiver, ReturnType, Signature, TypeReference, parse_macro_input,
    parse_quote,
    visit_mut::{self, VisitMut},
};

mod keyword {
    syn::custom_keyword!(local);
}

/// Makes three functions of `async fn get(&self, key: &str) -> T { BODY }`:
///
/// ```text
/// async fn get(&self, key: &str) -> T { self.get_boxed(key).await }
/// fn get_boxed<'call>(&'call self, key: &'call str) -> BoxFut<'call, T> { Box::pin(self.get_body(key)) }
/// async fn get_body(&self, key: &str) -> T { BODY }
/// ```
///
/// So the signature stays, nothing runs before the first poll, and arguments are dropped in the same order.
#[proc_macro_attribute]
pub fn compiled_once(option: TokenStream, function: TokenStream) -> TokenStream {
    let is_send = parse_macro_input!(option as Option<keyword::local>).is_none();
    let ItemFn { attrs, vis, sig, block, .. } = parse_macro_input!(function);
    if sig.asyncness.is_none() || !sig.generics.params.is_empty() {
        let why = "only an `async fn` without generic parameters can be compiled once";
        return syn::Error::new_spanned(sig, why).into_compile_error().into();
    }

    let outer = without_patterns(sig.clone());
    let boxed = boxed(outer.clone(), is_send);
    let body = Signature { ident: format_ident!("{}_body", sig.ident), ..sig };

    let (boxed_name, body_name) = (&boxed.ident, &body.ident);
    let scope = is_associated(&outer).then(|| quote!(Self::));
    let arguments = Vec::from_iter(outer.inputs.iter().map(|input| match input {
        FnArg::Receiver(Receiver { self_token, .. }) => quote!(#self_token),
        FnArg::Typed(syn::PatType { pat, .. }) => quote!(#pat),
    }));
    quote! {
        #(#attrs)*
        #vis #outer { #scope #boxed_name(#(#arguments),*).await }

        #[inline(never)]
        #boxed { Box::pin(#scope #body_name(#(#arguments),*)) }

        #body #block
    }
    .into()
}

/// A macro does not see the `impl` around a function, so this goes by whether the signature names `self` or `Self`.
fn is_associated(signature: &Signature) -> bool {
    let text = quote!(#signature).to_string();
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| matches!(word, "self" | "Self"))
}

/// Give each parameter a plain name, by which it can be passed on.
fn without_patterns(mut signature: Signature) -> Signature {
    for (place, input) in signature.inputs.iter_mut().enumerate() {
        match input {
            FnArg::Receiver(receiver) => receiver.mutability = None,
            FnArg::Typed(parameter) => {
                let name = match &*parameter.pat {
                    Pat::Ident(named) => named.ident.clone(),
                    _ => format_ident!("argument_{place}"),
                };
                *parameter.pat = parse_quote!(#name);
            }
        }
    }
    signature
}

/// The signature of the function that erases the future's type.
fn boxed(mut signature: Signature, is_send: bool) -> Signature {
    OneLifetime.visit_signature_mut(&mut signature);
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    let send = is_send.then(|| quote!(+ Send));
    Signature {
        asyncness: None,
        ident: format_ident!("{}_boxed", signature.ident),
        generics: parse_quote!(<'call>),
        output: parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> #send + 'call>>),
        ..signature
    }
}

/// Names every elided lifetime `'call`, since a `dyn Future` has room for only one.
struct OneLifetime;

impl VisitMut for OneLifetime {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            *lifetime = Some(parse_quote!('call));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('call));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    /// `fn(&str)` has a lifetime of its own.
    fn visit_type_fn_ptr_mut(&mut self, _: &mut syn::TypeFnPtr) {}

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('call);
        }
    }
}
